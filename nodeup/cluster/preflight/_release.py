"""Read a published release, and check that machines could install it."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass

from agents.errors import AgentError, SpecError
from agents.pki.signatures import PublicKey
from agents.stores.bucket_features import _read_s3_region
from nodeup.assets.transport import DownloadTransport
from nodeup.cluster._spec_part import PinnedRelease, parse_scheme, render_script
from nodeup.cluster.preflight.report import Finding, Severity
from nodeup.cluster.rollout.client.agents_release import resolve_agents_release
from nodeup.cluster.rollout.node._agents_download import _HEADER

_PUBLISH_AGAIN = "publish the whole directory that `make release` wrote"


@dataclass(frozen=True, slots=True, kw_only=True)
class OfferedRelease:
    """The release that the operator wants to install."""

    pinned: PinnedRelease
    #: The script that installs it.
    script: str
    findings: tuple[Finding, ...]


def inspect_release(url: str, environment: Mapping[str, str], *, key: PublicKey | None) -> OfferedRelease:
    """Download a release's executables once. A machine would only notice a broken one by falling back to upstream."""
    url = url.strip().rstrip("/")
    scheme = parse_scheme(url)
    if scheme == "s3" and environment.get("S3_ENDPOINT"):
        raise SpecError(
            "machines download an s3:// URL from AWS, but S3_ENDPOINT is set", code="usage", hint="use an https:// URL"
        )
    release = resolve_agents_release(url, environment, key=key)
    pinned = PinnedRelease(url=url, digests=release.digests)
    transport = DownloadTransport(environment)
    findings = [
        Finding(severity=Severity.BLOCKER, check="agents-release", message=defect, fix=_PUBLISH_AGAIN)
        for architecture, executable in release.urls.items()
        if (defect := _find_defect(transport, executable, release.digests[architecture]))
    ]
    return OfferedRelease(
        pinned=pinned,
        script=render_script(pinned, region=_read_s3_region(url, environment) if scheme == "s3" else ""),
        findings=(*findings, *_check_architectures(pinned)),
    )


def _find_defect(transport: DownloadTransport, url: str, expected: str) -> str:
    digest = hashlib.sha256()
    start = b""
    try:
        with closing(transport.open(url)) as stream:
            for piece in stream.pieces:
                start = (start + piece[: len(_HEADER)])[: len(_HEADER)]
                digest.update(piece)
    except AgentError as error:
        return f"cannot download the agents: {error}"
    if digest.hexdigest() != expected:
        return f"{url} does not match {url}.sha256"
    return "" if start == _HEADER else f"{url} is not the executable of these agents"


def _check_architectures(release: PinnedRelease) -> Iterator[Finding]:
    if len(release.digests) == 1:
        message = f"the release has only {next(iter(release.digests))}, so other machines would run upstream's nodeup"
        yield Finding(severity=Severity.NOTE, check="agents-release", message=message, fix=_PUBLISH_AGAIN)
