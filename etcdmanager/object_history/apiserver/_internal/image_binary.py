"""Copy a binary out of an image that containerd has stored, for a node whose kube-apiserver is not running.

containerd resolves the image's name. Searching its snapshot directories for the file instead could find the binary of
any image that a pod has brought to the node.
"""

from __future__ import annotations

import logging
import os
import shutil
import tempfile
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from typing import IO

from agents.errors import AgentError, TransientError
from agents.host.command import run_command

log = logging.getLogger(__name__)

_CTR_TIMEOUT = timedelta(seconds=60)


def copy_binary_from_image(image: str, binary: str) -> Path | None:
    """Copy a file of an image into memory, and return a path from which it can be executed until this process exits.

    Log the reason and return None if containerd is not running or does not have the image.
    """
    # If unmounting fails, the directory must not be deleted recursively.
    mount_point = Path(tempfile.mkdtemp(prefix="etcd-manager-image-"))
    try:
        _run_ctr("mount", _to_stored_name(image), str(mount_point))
        try:
            return _copy_to_memory(mount_point / binary.lstrip("/"))
        finally:
            _run_ctr("unmount", "--rm", str(mount_point))
    except (AgentError, OSError) as error:
        log.warning("cannot read %s from the image %s: %s", binary, image, error)
        return None
    finally:
        with suppress(OSError):
            mount_point.rmdir()


def _to_stored_name(image: str) -> str:
    """Drop the tag of a name that also has a digest, as containerd does when kubelet pulls an image."""
    name, pinned, digest = image.partition("@")
    directory, slash, last = name.rpartition("/")
    return f"{directory}{slash}{last.partition(':')[0]}@{digest}" if pinned else image


def _run_ctr(*arguments: str) -> None:
    command = [shutil.which("ctr") or "ctr", "--connect-timeout=5s", "--namespace=k8s.io", "images", *arguments]
    settings = {name: value for name, value in os.environ.items() if name.startswith("CONTAINERD_")}
    result = run_command(command, timeout=_CTR_TIMEOUT, environment=settings)
    if not result.ok:
        raise TransientError(result.stderr.strip())


def _copy_to_memory(source: Path) -> Path:
    with source.open("rb") as original, _open_unnamed_file(source.name) as copy:
        shutil.copyfileobj(original, copy)
        os.fchmod(copy.fileno(), 0o700)
        # Linux does not execute a file that is open for writing.
        descriptor = os.open(f"/proc/self/fd/{copy.fileno()}", os.O_RDONLY)
    return Path(f"/proc/{os.getpid()}/fd/{descriptor}")


def _open_unnamed_file(name: str) -> IO[bytes]:
    # conda's Python has no memfd_create.
    return os.fdopen(os.memfd_create(name), "wb") if hasattr(os, "memfd_create") else tempfile.TemporaryFile()
