"""Download a release, verify it against its published hash, and unpack its binaries."""

from __future__ import annotations

import hashlib
import logging
import shutil
import zipfile
from collections.abc import Iterator, Mapping
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path
from urllib.parse import urlsplit

from agents.cli.progress import StepReporter
from agents.errors import AccessError, AgentError, NotFoundError, SpecError, TransientError, VerificationError
from agents.host import strict_paths
from agents.host.archives import open_tar, translate_archive_errors
from agents.net.http import HttpClient, StatusError, make_connection_error
from agents.net.proxies import ProxySettings
from agents.values.sizes import format_size
from etcdmanager.etcd.disk_space import SpaceNeed, require_space
from etcdmanager.programs.releases import ETCD, Release, find_checksum, to_mirror_url

log = logging.getLogger(__name__)

MIRROR_VARIABLE = "NODE_AGENTS_DOWNLOAD_MIRROR"
#: etcd 3.4 has no etcdutl.
_ETCD_BINARIES = ("etcdctl", "etcdutl", ETCD)
#: The timeout for connecting and for each read, so a slow download is not interrupted.
_TIMEOUT_SECONDS = 60
_CHUNK_BYTES = 1 << 20
#: The limit for a download and for each unpacked file. kube-apiserver, the largest program, has about 100 MiB.
_MAX_FILE_BYTES = 1 << 30
_MAX_CHECKSUM_BYTES = 1 << 20
_CODE = "download-failed"
_HINT = f"retry, check HTTPS_PROXY, or set {MIRROR_VARIABLE} to a mirror"


def download_release(release: Release, directory: Path, environment: Mapping[str, str]) -> list[Path]:
    """Write a release's binaries into an empty directory, and return them with the program itself last.

    Raises:
        VerificationError: If the file is too large, does not have the published hash, or is not a valid release.
        NotFoundError, AccessError, TransientError: If a request fails.
        SpecError: If the mirror's URL is invalid.
    """
    mirror = _read_mirror(environment)
    url = to_mirror_url(release.url, mirror)
    checksum_url = to_mirror_url(release.checksum_url, mirror)
    client = HttpClient(timeout_seconds=_TIMEOUT_SECONDS, proxies=ProxySettings.from_environment(environment))
    log.info("downloading %s from %s", release, url)
    expected = find_checksum(
        b"".join(_iter_body(client, checksum_url, _MAX_CHECKSUM_BYTES)), release, where=checksum_url
    )
    path = directory / url.rpartition("/")[2]
    digest = hashlib.sha256()
    steps = StepReporter()
    with path.open("xb") as file:
        for chunk in _iter_body(client, url, _MAX_FILE_BYTES):
            _require_space_for(path, len(chunk))
            digest.update(chunk)
            file.write(chunk)
            steps.show(f"download {release} ({format_size(file.tell())})")
    steps.show("")
    if digest.hexdigest() != expected:
        raise VerificationError(
            f"{url} has the SHA-256 hash {digest.hexdigest()}, but {checksum_url} lists {expected}",
            code="download-hash",
            hint="the file was discarded; retry, and check the mirror or proxy if it fails again",
        )
    return _unpack_etcd(path, release) if release.program == ETCD else [path]


def _read_mirror(environment: Mapping[str, str]) -> str:
    mirror = environment.get(MIRROR_VARIABLE, "").strip()
    with suppress(ValueError):
        parts = urlsplit(mirror)
        if not mirror or (parts.scheme in {"http", "https"} and parts.hostname and "@" not in parts.netloc):
            return mirror
    # The value is not shown, because it may contain a password.
    raise SpecError(f"invalid {MIRROR_VARIABLE}: expected an http:// or https:// URL without credentials", code="usage")


def _iter_body(client: HttpClient, url: str, limit_bytes: int) -> Iterator[bytes]:
    try:
        with client.open(url) as response:
            if url.startswith("https:") and not response.url.startswith("https:"):
                raise VerificationError(f"cannot download {url}: it redirects to a URL without TLS", code=_CODE)
            received_bytes = 0
            for chunk in response.iter_chunks(_CHUNK_BYTES):
                received_bytes += len(chunk)
                _require_size(url, response.size_bytes or received_bytes, limit_bytes)
                yield chunk
    except StatusError as error:
        raise _make_status_error(url, error.code) from error
    except (OSError, ValueError) as error:
        raise make_connection_error(f"cannot download {url}", error, code=_CODE, hint=_HINT) from error


def _require_size(name: str, size_bytes: int, limit_bytes: int) -> None:
    if size_bytes > limit_bytes:
        raise VerificationError(
            f"{name} is larger than the limit of {format_size(limit_bytes)}",
            code=_CODE,
            hint="check the mirror or proxy",
        )


def _require_space_for(path: Path, size_bytes: int) -> None:
    hint = "free some space, or install the program elsewhere and pass it with --binaries or --kube-apiserver"
    require_space(path.parent, SpaceNeed(purpose=f"download {path.name}", written_bytes=size_bytes, hint=hint))


def _make_status_error(url: str, status: int) -> AgentError:
    message = f"cannot download {url}: HTTP {status}"
    if status == HTTPStatus.NOT_FOUND:
        hint = "install the program in another way, and pass it with --binaries or --kube-apiserver"
        return NotFoundError(message, code=_CODE, hint=hint)
    is_denied = status in {HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN, HTTPStatus.PROXY_AUTHENTICATION_REQUIRED}
    return (AccessError if is_denied else TransientError)(message, code=_CODE, hint=_HINT)


def _unpack_etcd(archive: Path, release: Release) -> list[Path]:
    """Copy the binaries next to the archive. No name in the archive is used as a path."""
    targets = {f"{release.archive_directory}/{name}": archive.with_name(name) for name in _ETCD_BINARIES}
    problem = f"{archive.name} is not an etcd release"
    with translate_archive_errors(problem, code=_CODE):
        (_unpack_tar if release.is_for_linux else _unpack_zip)(archive, targets)
    if not strict_paths.exists(archive.with_name(ETCD)):
        raise VerificationError(f"{problem}: it has no {release.archive_directory}/{ETCD}", code=_CODE)
    return [target for target in targets.values() if strict_paths.exists(target)]


def _unpack_tar(archive: Path, targets: Mapping[str, Path]) -> None:
    with open_tar(archive) as tar:
        for member in tar:
            if member.name in targets and member.isfile() and (source := tar.extractfile(member)):
                _require_size(member.name, member.size, _MAX_FILE_BYTES)
                _require_space_for(targets[member.name], member.size)
                with targets[member.name].open("wb") as file:
                    shutil.copyfileobj(source, file, _CHUNK_BYTES)


def _unpack_zip(archive: Path, targets: Mapping[str, Path]) -> None:
    try:
        with zipfile.ZipFile(archive) as opened:
            for name in targets.keys() & opened.namelist():
                _require_size(name, opened.getinfo(name).file_size, _MAX_FILE_BYTES)
                _require_space_for(targets[name], opened.getinfo(name).file_size)
                with opened.open(name) as source, targets[name].open("wb") as file:
                    shutil.copyfileobj(source, file, _CHUNK_BYTES)
    except zipfile.BadZipFile as error:
        raise ValueError(error) from error
