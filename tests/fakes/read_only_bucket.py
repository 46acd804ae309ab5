"""An S3 bucket with a second access key that may only list and read, as with an IAM policy of those two actions.

S3 responds to a request that no policy allows with 403 and the code AccessDenied, whether or not the object exists.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass

from werkzeug.wrappers import Request, Response

from tests.support.s3 import Application, S3Server, s3_server

_READER = "AKIAREADONLYREADONLY"
#: The query parameters of GetObject and ListObjectsV2. Any other one, such as `versions`, selects another action.
_READ_PARAMETERS = frozenset(
    {"list-type", "prefix", "delimiter", "encoding-type", "continuation-token", "max-keys", "start-after", "x-id"}
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadOnlyBucket:
    #: The server, whose `environment` has full access.
    server: S3Server
    #: The reader's requests that were denied, as "METHOD PATH".
    denied: list[str]

    @property
    def reader_environment(self) -> Mapping[str, str]:
        return {**self.server.environment, "S3_ACCESS_KEY_ID": _READER}


@contextmanager
def read_only_bucket() -> Iterator[ReadOnlyBucket]:
    denied: list[str] = []

    def enforce_policy(application: Application) -> Application:
        def handle(environ: dict[str, object], start_response: Callable[..., object]) -> Iterable[bytes]:
            request = Request(environ)
            is_read = request.method in {"GET", "HEAD"} and set(request.args) <= _READ_PARAMETERS
            if is_read or _READER not in request.headers.get("Authorization", ""):
                return application(environ, start_response)
            request.get_data()
            denied.append(f"{request.method} {request.full_path}")
            respond: Application = Response("<Error><Code>AccessDenied</Code><Message>Denied</Message></Error>", 403)
            return respond(environ, start_response)

        return handle

    with s3_server(middleware=enforce_policy) as server:
        yield ReadOnlyBucket(server=server, denied=denied)
