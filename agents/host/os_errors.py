"""Convert OSError to this project's errors, with a message and a hint for the operator.

This is the only mapping from errno values to error classes.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager

from agents.errors import AccessError, AgentError, BusyError, ConflictError, NotFoundError, SpecError, TransientError

_ERRNOS_BY_ERROR_CLASS: tuple[tuple[type[AgentError], frozenset[int]], ...] = (
    (NotFoundError, frozenset({errno.ENOENT})),
    (AccessError, frozenset({errno.EACCES, errno.EPERM, errno.EROFS})),
    (BusyError, frozenset({errno.EBUSY, errno.ETXTBSY})),
    (ConflictError, frozenset({errno.EEXIST, errno.ENOTEMPTY, errno.ENOTDIR, errno.EISDIR})),
    (SpecError, frozenset({errno.ENAMETOOLONG, errno.ELOOP, errno.EINVAL, errno.ENOEXEC, errno.E2BIG, errno.EXDEV})),
    (
        TransientError,
        frozenset(
            {
                errno.ENOSPC,
                errno.EDQUOT,
                errno.EIO,
                errno.EAGAIN,
                errno.EINTR,
                errno.EMFILE,
                errno.ENFILE,
                errno.ENOMEM,
                errno.ESTALE,
                errno.ETIMEDOUT,
            }
        ),
    ),
)

_CODE_BY_ERRNO = {
    errno.ENOENT: "file-missing",
    errno.EACCES: "permission",
    errno.EPERM: "permission",
    errno.EROFS: "read-only",
    errno.ENOSPC: "disk-full",
    errno.EDQUOT: "disk-full",
    errno.EIO: "disk-error",
    errno.ETXTBSY: "program-busy",
}


def convert_os_error(error: OSError, *, wanted: str, path: str) -> AgentError:
    """Return an AgentError that names the failed operation, the path, the OS error and a hint.

    The `wanted` argument names the failed operation with a verb, such as "write" or "start".
    """
    number = error.errno or 0
    if number == errno.EMSGSIZE:  # From `read_user_file`, whose text names the limit.
        return SpecError(f"cannot {wanted} {path}: {error.strerror}", hint="check that the path is correct")
    kind = next((kind for kind, numbers in _ERRNOS_BY_ERROR_CLASS if number in numbers), AgentError)
    reason = os.strerror(number) if number else str(error)
    return kind(
        f"cannot {wanted} {path}: {reason}",
        code=_CODE_BY_ERRNO.get(number, kind.code),
        hint=_get_errno_hint(number, path),
    )


@contextmanager
def translate_os_errors(wanted: str, path: str) -> Iterator[None]:
    """Convert any OSError in the block to an AgentError with the message "cannot <operation> <path>: <reason>".

    The `wanted` argument names the operation with a verb, such as "write".
    """
    try:
        yield
    except OSError as error:
        raise convert_os_error(error, wanted=wanted, path=path) from error


def _get_errno_hint(number: int, path: str) -> str:
    directory = os.path.dirname(path) or "/"  # noqa: PTH120 (a Host path, which may be under another root)
    match number:
        case errno.ENOSPC | errno.EDQUOT:
            return f"free up disk space: check `df -h {directory}`, and `df -i {directory}` for inodes"
        case errno.EROFS:
            return f"the file system is mounted read-only: check `findmnt -T {directory}`, and `dmesg` for the reason"
        case errno.EIO:
            return "the disk reports I/O errors: check `dmesg`"
        case errno.EACCES | errno.EPERM:
            return "permission denied: run the command as root"
        case errno.EMFILE | errno.ENFILE:
            return "too many open files: increase LimitNOFILE= in the systemd unit"
        case _:
            return ""
