"""Apply the size limit to the credential files that a library opens itself."""

from __future__ import annotations

import errno
from collections.abc import Mapping
from pathlib import Path

from agents.errors import SpecError
from agents.host import strict_paths
from agents.host.user_files import read_user_file

_VARIABLES = (
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AZURE_FEDERATED_TOKEN_FILE",
    "GOOGLE_APPLICATION_CREDENTIALS",
    "OS_CACERT",
)


def refuse_oversized_files(environment: Mapping[str, str]) -> None:
    """Raise SpecError if a variable names a file that is too large or endless."""
    for name in _VARIABLES:
        refuse_oversized_file(environment.get(name, "").strip(), where=name)


def refuse_oversized_file(path: str, *, where: str) -> None:
    """Raise SpecError if a file is too large or endless. The library reports any other problem."""
    try:
        # Reading a pipe would leave nothing for the library.
        if path and not strict_paths.is_fifo(Path(path)):
            read_user_file(Path(path))
    except OSError as error:
        if error.errno == errno.EMSGSIZE:
            raise SpecError(f"{where}: cannot read {path}: {error.strerror}", hint="check the path") from error
