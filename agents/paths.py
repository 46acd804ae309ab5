"""Name, normalize and compare paths on a node without accessing its file system."""

from __future__ import annotations

import posixpath

CONTAINERD_CONFIG = "/etc/containerd/config.toml"
CONTAINERD_SOCKET = "/run/containerd/containerd.sock"
#: Standard symlinks of the supported distributions: the merged /usr, and systemd's links in /var (file-hierarchy(7)).
_LINKS = {
    "/bin": "/usr/bin",
    "/lib": "/usr/lib",
    "/lib64": "/usr/lib64",
    "/sbin": "/usr/sbin",
    "/var/lock": "/run/lock",
    "/var/run": "/run",
}


def clean_path(path: str) -> str:
    """Return an absolute path without `//`, `.`, `..` and trailing slashes. A relative path starts at /."""
    return posixpath.normpath(f"/{path.lstrip('/')}")


def canonical_path(path: str) -> str:
    """Return the same value for all spellings of a path, including those through a standard symlink such as /lib."""
    cleaned = clean_path(path)
    for link, target in _LINKS.items():
        if cleaned == link or cleaned.startswith(f"{link}/"):
            return target + cleaned.removeprefix(link)
    return cleaned
