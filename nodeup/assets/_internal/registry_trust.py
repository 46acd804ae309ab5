"""Read which certificates containerd accepts from a registry, for pulls without containerd, as with `apply --root`.

Do not add other settings here. A node gets them all by letting containerd pull.
"""

from __future__ import annotations

import ssl
import tomllib
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path, PurePosixPath
from urllib.parse import urlsplit

from agents._user_input.library_files import refuse_oversized_file
from agents.codec.documents import as_mapping
from agents.errors import AgentError
from agents.host.protocol import Host
from agents.net.tls import create_client_context, create_unverified_context
from nodeup.render.containerd_config import CERTS_DIRECTORY


def load_registry_trust(host: Host, registry: str, base: str) -> ssl.SSLContext | None:
    """Return the TLS context for the URL `base` of a registry or its mirror, or None to trust the system's CAs."""
    # containerd reports invalid files when it pulls.
    with suppress(AgentError, OSError, ValueError):
        for directory in (f"{CERTS_DIRECTORY}/{name}" for name in (registry, "_default")):
            if host.stat(directory) is not None:
                return _build_context(host, directory, _read_settings(host, directory, registry, base))
    return None


def _read_settings(host: Host, directory: str, registry: str, base: str) -> Mapping[str, object]:
    if host.stat(path := f"{directory}/hosts.toml") is None:  # Docker's layout.
        return {"ca": [file.name for file in Path(host.local_path(directory)).glob("*.crt")]}
    document = tomllib.loads(host.read(path).decode())
    tables = (*as_mapping(document.get("host", {}), where=path).items(), (document.get("server") or registry, document))
    matching = (table for url, table in tables if _get_address(str(url)) == _get_address(base))
    return as_mapping(next(matching, {}), where=path)


def _build_context(host: Host, directory: str, settings: Mapping[str, object]) -> ssl.SSLContext | None:
    if settings.get("skip_verify") is True:
        return create_unverified_context()
    if not (files := settings.get("ca")):
        return None
    context = create_client_context()
    for file in files if isinstance(files, list) else [files]:
        path = host.local_path(str(PurePosixPath(directory, str(file))))
        refuse_oversized_file(path, where=directory)
        context.load_verify_locations(path)
    return context


def _get_address(url: str) -> str:
    return urlsplit(url if "://" in url else f"//{url}").netloc.removesuffix(":443")
