"""Read the manifests of this node's static pods, run their probes, and read their logs."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from functools import lru_cache
from http import HTTPStatus
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from agents.codec.documents import load_yaml
from agents.errors import AgentError
from agents.host.exit_reason import cut_stack_trace
from agents.host.protocol import Host
from agents.host.reading import list_names_if_exists
from agents.net.http import HTTPException
from agents.net.local_get import probe_local_server
from agents.net.tls import create_unverified_context
from nodeup.cluster.rollout.node._health.checks import PodManifest
from nodeup.paths import MANIFESTS

_LOG_TAIL_BYTES = 16 << 10


def read_pod_manifests(host: Host) -> Iterator[PodManifest]:
    """Yield the manifests in kube-system. Like kubelet, this skips hidden and invalid files."""
    for name in list_names_if_exists(host, MANIFESTS):
        with suppress(AgentError, LookupError, TypeError, AttributeError):
            content, stat = host.read(f"{MANIFESTS}/{name}"), host.stat(f"{MANIFESTS}/{name}")
            pod = _parse_manifest(content)
            containers = pod["spec"]["containers"]
            if stat and containers and pod["metadata"].get("namespace") == "kube-system" and not name.startswith("."):
                yield PodManifest(
                    name=pod["metadata"]["name"],
                    digest=hashlib.sha256(content).hexdigest(),
                    written=datetime.fromtimestamp(stat.mtime_ns // 1000 / 1e6, UTC),
                    containers=tuple(container["name"] for container in containers),
                    probes=tuple(filter(None, map(_find_probe_url, containers))),
                )


def run_probe(url: str) -> str:
    """Return why an HTTP probe fails, or "". Running it here avoids the initial delay that kubelet waits for."""
    parts = urlsplit(url)
    path = f"{parts.path}?{parts.query}" if parts.query else parts.path
    # Like kubelet's probes, this request sends no credentials and does not verify the self-signed certificate.
    context = create_unverified_context() if parts.scheme == "https" else None
    try:
        status, _ = probe_local_server("127.0.0.1", parts.port, path, tls=context)
    except (OSError, HTTPException) as error:
        return f"is not ready: {url}: {error or type(error).__name__}"
    return "" if status < HTTPStatus.BAD_REQUEST else f"is not ready: {url} returned HTTP {status}"


def read_container_log(host: Host, directory: str, lines: int) -> tuple[str, ...]:
    """Return the last lines of a container's newest log that is not empty."""
    numbers = [name.removesuffix(".log") for name in list_names_if_exists(host, directory)]
    for number in sorted(filter(str.isdigit, numbers), key=int, reverse=True):
        with suppress(OSError), Path(host.local_path(f"{directory}/{number}.log")).open("rb") as file:
            file.seek(max(0, file.seek(0, 2) - _LOG_TAIL_BYTES))
            # Each line starts with a timestamp, the stream and a tag.
            texts = [line.split(" ", 3)[3:] for line in file.read().decode(errors="replace").splitlines()]
            if found := tuple(text[0].strip()[:500] for text in texts if text and text[0].strip()):
                return cut_stack_trace(found)[-lines:]
    return ()


@lru_cache(maxsize=32)
def _parse_manifest(content: bytes) -> Any:
    return load_yaml(content, where=MANIFESTS)


def _find_probe_url(container: dict[str, Any]) -> str:
    probe = (container.get("readinessProbe") or container.get("livenessProbe") or {}).get("httpGet") or {}
    if probe.get("host") not in {"127.0.0.1", "localhost"} or not isinstance(probe.get("port"), int):
        return ""
    path = str(probe.get("path") or "").removeprefix("/")
    return f"{str(probe.get('scheme') or 'http').lower()}://127.0.0.1:{probe['port']}/{path}"
