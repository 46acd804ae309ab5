"""Serve gRPC methods of the Container Storage Interface on a Unix socket, without generated code.

The mocks need only a few strings and enums of each message, so they address fields by number.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import grpc

from etcdmanager.stored.backups.contents.kubernetes_value import list_protobuf_fields

#: The fields of a message by number. A list is a repeated field, and a mapping is a nested message.
Message = Mapping[int, object]
Method = Callable[[bytes], Message | None]


class CsiError(Exception):
    """A call failed, and the caller should retry it."""


@contextmanager
def serve_grpc(socket: Path, services: Mapping[str, Mapping[str, Method]]) -> Iterator[None]:
    """Serve the methods of each service until the block ends. A method that returns None sends an empty message."""
    with ExitStack() as stack:
        # The path of a socket has at most 107 bytes, which is too short for a test bed's directories.
        directory = os.open(socket.parent, os.O_PATH)
        stack.callback(os.close, directory)
        server = grpc.server(stack.enter_context(ThreadPoolExecutor(4)))
        for service, methods in services.items():
            handlers = {
                name: grpc.unary_unary_rpc_method_handler(partial(_call, method)) for name, method in methods.items()
            }
            server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(service, handlers)])
        server.add_insecure_port(f"unix:/proc/self/fd/{directory}/{socket.name}")
        server.start()
        stack.callback(lambda: server.stop(None).wait())
        yield


def read_string(message: bytes, number: int) -> str:
    """Return a string field that the specification requires."""
    values = list_protobuf_fields(message, number)
    if not values:
        raise CsiError(f"the required field {number} is missing")
    return values[-1].decode()


def encode_map(entries: Mapping[str, str]) -> list[Message]:
    """Return the value of a field of type `map<string, string>`."""
    return [{1: key, 2: value} for key, value in entries.items()]


def _call(method: Method, request: bytes, context: grpc.ServicerContext) -> bytes:
    try:
        return _encode(method(request) or {})
    except CsiError as error:
        context.abort(grpc.StatusCode.INTERNAL, str(error))


def _encode(message: Message) -> bytes:
    return b"".join(
        _encode_field(number, value)
        for number, values in message.items()
        for value in (values if isinstance(values, list) else [values])
    )


def _encode_field(number: int, value: object) -> bytes:
    if isinstance(value, int):
        return _encode_varint(number << 3) + _encode_varint(value)
    content = value.encode() if isinstance(value, str) else _encode(value)
    return _encode_varint(number << 3 | 2) + _encode_varint(len(content)) + content


def _encode_varint(value: int) -> bytes:
    rest, low = divmod(value, 0x80)
    return bytes([low | 0x80]) + _encode_varint(rest) if rest else bytes([low])
