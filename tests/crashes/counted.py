"""Run a daemon in its own process and count its durable steps.

    python -m tests.crashes.counted WITHIN RECORD CUT python -m MODULE WORD …        CUT: JSON, or null

RPCs that change etcd or another manager also count as steps.
"""

from __future__ import annotations

import importlib
import os
import sys
from pathlib import Path
from typing import Any

from tests.crashes.loaded import start_counting_steps
from tests.crashes.steps import CrashPoint, StepRecorder

#: RPC methods of etcd and of the managers that make no durable change.
_READ_ONLY_METHODS = frozenset(
    {"Range", "Status", "MemberList", "HashKV", "Alarm", "LeaseLeases", "LeaseTimeToLive", "LeaseKeepAlive"}
    | {"Ping", "LeaderNotification", "GetInfo", "Describe", "DescribeReplaced"}
)


def main() -> None:
    """Run the program given on the command line in this process."""
    within, record, cut, _python, _m, module, *arguments = sys.argv[1:]
    # etcd-manager's own `main` also sets this before it imports gRPC.
    os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
    program = importlib.import_module(module)
    sys.argv = [module, *arguments]
    _count_grpc_calls(start_counting_steps(Path(within), Path(record), CrashPoint.parse(cut)))
    sys.exit(program.main())


def _count_grpc_calls(steps: StepRecorder) -> None:
    from grpc.aio import UnaryUnaryMultiCallable

    from grpc.aio._channel import UnaryUnaryMultiCallable as Callable_  # isort: skip

    assert issubclass(Callable_, UnaryUnaryMultiCallable)
    call = Callable_.__call__

    def counted(self: Any, *arguments: Any, **options: Any) -> Any:
        method = os.fsdecode(self._method).rpartition("/")[2]
        if method not in _READ_ONLY_METHODS:
            steps.call(method)
        return call(self, *arguments, **options)

    Callable_.__call__ = counted


if __name__ == "__main__":
    main()
