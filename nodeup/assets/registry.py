"""A container registry client that downloads manifests and blobs and verifies them against their digests.

    reference ──► manifest list ──► manifest for this architecture ──► blobs
                      each is verified against the digest that refers to it

The client follows the OCI distribution and image specifications, Docker's token authentication, and containerd's
docs/hosts.md for mirrors.

For pulls without containerd, as with `apply --root`, the client accepts the same certificates as containerd. Do not
add containerd's other settings here. A node gets them all by letting containerd pull.
"""

from __future__ import annotations

import hashlib
import re
import ssl
import time
import tomllib
import urllib.parse
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path, PurePosixPath
from typing import IO
from urllib.parse import urlsplit

from agents.codec.documents import as_mapping, parse_json
from agents.errors import (
    AccessError,
    AgentError,
    DeadlineError,
    NotFoundError,
    SpecError,
    TransientError,
    VerificationError,
)
from agents.host.protocol import Host
from agents.net.http import HttpClient, Response, StatusError
from agents.net.proxies import ProxySettings
from agents.net.tls import create_client_context, create_unverified_context
from agents.user_input.library_files import refuse_oversized_file
from nodeup.activity import report_transfer
from nodeup.assets.image_names import normalize_image_name
from nodeup.assets.mirrors import ANY_REGISTRY, RegistryLogin, get_api_root
from nodeup.assets.registry_access import RegistryAccess
from nodeup.assets.transport import send_despite_dns_gap
from nodeup.render.containerd_config import CERTS_DIRECTORY

#: Timeout for connecting, and for each read.
TIMEOUT_SECONDS = 30.0
#: Timeout for each MiB of a blob. Without it, a registry that sends an occasional byte would block the node forever.
BLOB_TIMEOUT = timedelta(minutes=10)
#: Size limit for indexes and manifests, which are normally a few kilobytes.
MAX_MANIFEST_BYTES = 4 << 20
#: Size limit for a layer, unless its manifest declares a larger size.
MAX_LAYER_BYTES = 1 << 30
_CHUNK_BYTES = 1 << 20
_DIGEST = re.compile(r"sha256:[0-9a-f]{64}")
_HINT_LOGIN = "provide credentials for this registry with `kops create secret dockerconfig`"
_MANIFEST_MEDIA_TYPES = (
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.v2+json",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ImageReference:
    """A parsed container image reference."""

    #: The registry's host, optionally with a port.
    registry: str
    repository: str
    tag: str
    #: "sha256:<hex>", or "" if the reference has only a tag.
    digest: str

    @property
    def name(self) -> str:
        """The image version to request from the registry: the digest if the reference has one, or else the tag."""
        return self.digest or self.tag


@dataclass(frozen=True, slots=True, kw_only=True)
class BlobDescriptor:
    """The digest and size of a blob that a manifest refers to."""

    digest: str
    size_bytes: int


def parse_reference(text: str) -> ImageReference:
    """Parse "registry/repository[:tag][@sha256:…]" or a short docker.io image name.

    Raises:
        SpecError: If the reference is invalid.
    """
    name, _, digest = text.partition("@")
    if digest and not _DIGEST.fullmatch(digest):
        raise SpecError(f"image {text!r}: {digest!r} is not a valid sha256 digest")
    registry, _, path = normalize_image_name(name).partition("/")
    repository, _, tag = path.rpartition(":")
    if not re.fullmatch(r"[a-z0-9]+([._/-]+[a-z0-9]+)*", repository) or not re.fullmatch(r"[\w][\w.-]{0,127}", tag):
        raise SpecError(f"invalid image reference {text!r}: expected registry/repository:tag")
    return ImageReference(registry=registry, repository=repository, tag=tag, digest=digest)


@dataclass(frozen=True, slots=True, kw_only=True)
class ImageManifest:
    """An image's manifest for one architecture, as served by the registry."""

    #: The raw manifest, from which `digest` is computed.
    content: bytes
    digest: str
    media_type: str
    config: BlobDescriptor | None
    #: The image's layers, lowest first.
    layers: tuple[BlobDescriptor, ...]


def list_registry_urls(reference: ImageReference, mirrors: Sequence[tuple[str, str]]) -> tuple[str, ...]:
    """Return the base URLs to try for an image, with the registry's mirrors first and the registry last.

    `mirrors` are (registry, base URL) pairs. As in containerd, the mirrors of "*" apply only to registries without
    mirrors of their own.
    """
    specific_mirrors = [base.rstrip("/") for registry, base in mirrors if registry == reference.registry]
    return (
        *(specific_mirrors or [base.rstrip("/") for registry, base in mirrors if registry == ANY_REGISTRY]),
        _registry_base_url(reference.registry),
    )


def _registry_base_url(registry: str) -> str:
    """Return the base URL of the registry itself.

    Like containerd, use plain HTTP for a loopback registry on a port other than 443.
    """
    host, _, port = registry.rpartition(":")
    is_local = host in {"localhost", "[::1]"} or host.startswith("127.")
    return f"{'http' if is_local and port != '443' else 'https'}://{_API_HOSTS.get(registry, registry)}"


#: Registries whose API host differs from the host in their image references.
_API_HOSTS = {"docker.io": "registry-1.docker.io"}


class RegistryClient:
    """A client for one repository in a registry or mirror."""

    def __init__(self, base: str, reference: ImageReference, access: RegistryAccess | None = None) -> None:
        self._base = base
        self._root = f"{get_api_root(base)}/{reference.repository}"
        self._reference = reference
        self._access = RegistryAccess() if access is None else access
        # The `ns` parameter identifies the upstream registry to a mirror that serves several registries.
        self._query = (
            "" if base == _registry_base_url(reference.registry) else f"?ns={urllib.parse.quote(reference.registry)}"
        )
        #: Value of the Authorization header, or "" until the registry requests authentication.
        self._authorization = ""
        tls = None if self._access.node is None else _load_registry_trust(self._access.node, reference.registry, base)
        proxies = ProxySettings.from_environment(self._access.environment)
        self._http = HttpClient(timeout_seconds=TIMEOUT_SECONDS, tls=tls, proxies=proxies)

    @property
    def manifest_url(self) -> str:
        """The URL of the image's manifest."""
        return f"{self._root}/manifests/{self._reference.name}"

    def fetch_manifest(self, architecture: str) -> ImageManifest:
        """Return the image's manifest for an architecture, following a manifest list."""
        content, media_type = self._fetch_manifest_bytes(self._reference.name, self._reference.digest)
        document = _parse_manifest_json(content, self._reference)
        if "manifests" in document:
            digest = _find_platform_digest(document, architecture, self._reference)
            content, media_type = self._fetch_manifest_bytes(digest, digest)
            document = _parse_manifest_json(content, self._reference)
        config = _parse_descriptor(document["config"]) if isinstance(document.get("config"), dict) else None
        # A blob is stored under its digest, so any other text could name a local file.
        if config is not None and not _DIGEST.fullmatch(config.digest):
            raise VerificationError("the image's configuration has no valid sha256 digest", code="image-digest")
        return ImageManifest(
            content=content,
            digest=_compute_digest(content),
            media_type=str(document.get("mediaType") or media_type),
            config=config,
            layers=_parse_layers(document),
        )

    def check_manifest_exists(self) -> None:
        """Send a HEAD request for the image's manifest. The errors are the same as for `fetch_manifest`."""
        with self._open(self.manifest_url, accept=", ".join(_MANIFEST_MEDIA_TYPES), method="HEAD"):
            return

    def download(self, blob: BlobDescriptor, file: IO[bytes]) -> None:
        """Write a blob to a file, then raise VerificationError if it does not match its digest."""
        hasher = hashlib.sha256()
        deadline = time.monotonic() + BLOB_TIMEOUT.total_seconds()
        limit_bytes = max(MAX_LAYER_BYTES, blob.size_bytes)
        with self._open(f"{self._root}/blobs/{blob.digest}") as response:
            size = 0
            for chunk in _iter_chunks(response):
                if (size + len(chunk)) >> 20 > size >> 20:
                    deadline = time.monotonic() + BLOB_TIMEOUT.total_seconds()
                size += len(chunk)
                report_transfer(blob.digest, size)
                if size > limit_bytes:
                    raise VerificationError(
                        f"layer {blob.digest} is larger than {limit_bytes >> 20} MiB", code="image-digest"
                    )
                if time.monotonic() > deadline:
                    raise DeadlineError(
                        f"timed out downloading {blob.digest} from {self._base}: less than 1 MiB in {BLOB_TIMEOUT} "
                        f"({size} bytes received)"
                    )
                hasher.update(chunk)
                file.write(chunk)
        if f"sha256:{hasher.hexdigest()}" != blob.digest:
            raise VerificationError(
                f"layer {blob.digest} of {self._reference.repository} does not match its digest ({size} bytes "
                "received)",
                code="image-digest",
            )

    def _fetch_manifest_bytes(self, name: str, digest: str) -> tuple[bytes, str]:
        content = b""
        with self._open(f"{self._root}/manifests/{name}", accept=", ".join(_MANIFEST_MEDIA_TYPES)) as response:
            for chunk in _iter_chunks(response):
                content += chunk
                if len(content) > MAX_MANIFEST_BYTES:
                    limit = f"more than {MAX_MANIFEST_BYTES >> 20} MiB"
                    raise VerificationError(
                        f"the manifest of {self._reference.repository} is too large ({limit})", code="image-digest"
                    )
            media_type = response.headers.get("Content-Type", "")
        if digest and _compute_digest(content) != digest:
            raise VerificationError(
                f"the manifest of {self._reference.repository} does not match digest {digest}", code="image-digest"
            )
        return content, media_type

    def _open(self, url: str, *, accept: str = "*/*", method: str = "GET") -> Response:
        """Open a registry URL, and authenticate and retry once if the response is 401.

        Authentication uses credentials or an anonymous token. This also replaces an expired token. Tokens are valid for
        minutes (five at Docker Hub), and an image download can take longer.
        """
        try:
            return self._request(url, accept, method)
        except StatusError as error:
            if error.code != 401:
                raise _convert_http_error(url, error) from error
            previous = self._authorization
            self._authorization = self._build_authorization(error.headers.getlist("WWW-Authenticate"))
            if self._authorization in {"", previous}:
                raise _convert_http_error(url, error) from error
        try:
            return self._request(url, accept, method)
        except StatusError as error:
            raise _convert_http_error(url, error) from error

    def _request(self, url: str, accept: str, method: str) -> Response:
        headers = {"Accept": accept}
        if self._authorization:
            headers["Authorization"] = self._authorization
        try:
            return send_despite_dns_gap(lambda: self._http.open(url + self._query, method=method, headers=headers))
        except StatusError:
            raise
        except (OSError, ValueError) as error:
            raise TransientError(f"{url}: {error}") from error

    def _build_authorization(self, challenges: Sequence[str]) -> str:
        """Return the Authorization header for a registry's WWW-Authenticate challenges.

        Return "" if the client cannot satisfy any of the challenges.
        """
        login = self._access.find_login(self._base, self._reference.repository)
        for challenge in challenges:
            if challenge.lower().startswith("bearer "):
                return f"Bearer {self._fetch_token(challenge, login)}"
        is_basic = any(challenge.lower().startswith("basic") for challenge in challenges)
        return login.format_basic_auth() if is_basic and login is not None else ""

    def _fetch_token(self, challenge: str, login: RegistryLogin | None) -> str:
        """Request a bearer token. The request is anonymous if `login` is None."""
        fields = dict(re.findall(r'(\w+)="([^"]*)"', challenge))
        realm = fields.pop("realm", "")
        if not realm.startswith(("https://", "http://")):
            raise AccessError(f"{self._base} requires a token, but its challenge has no valid realm URL: {challenge}")
        fields.setdefault("scope", f"repository:{self._reference.repository}:pull")
        headers = {}
        # If the registry uses TLS, never send its password to a token service over plain HTTP.
        if login is not None and (realm.startswith("https://") or self._base.startswith("http://")):
            headers["Authorization"] = login.format_basic_auth()
        try:
            url = f"{realm}?{urllib.parse.urlencode(fields)}"
            with send_despite_dns_gap(lambda: self._http.open(url, headers=headers)) as response:
                body = parse_json(response.read(MAX_MANIFEST_BYTES))
        except StatusError as error:
            raise _convert_http_error(realm, error) from error
        except (OSError, ValueError) as error:
            raise TransientError(f"{realm}: {error}") from error
        if not isinstance(body, dict):
            raise TransientError(
                f"{realm} returned an invalid token response; check that the URL points to a token service"
            )
        return str(body.get("token") or body.get("access_token") or "")


def pull_from_any_registry[Result](
    image: str,
    mirrors: Sequence[tuple[str, str]],
    access: RegistryAccess | None,
    pull: Callable[[RegistryClient], Result],
) -> Result:
    """Call `pull` for each mirror of an image and then for its registry, and return the first result.

    If all calls fail, raise the only error, or a TransientError that lists all of them.
    """
    reference = parse_reference(image)
    errors = []
    for base in list_registry_urls(reference, mirrors):
        try:
            return pull(RegistryClient(base, reference, access))
        except (TransientError, DeadlineError, AccessError, NotFoundError, VerificationError) as error:
            errors.append(error)
    if len(errors) == 1:
        raise errors[0]
    raise TransientError(
        f"failed to pull {image} from any registry: {'; '.join(map(str, errors))}", code="image-unreachable"
    ) from errors[-1]


def _parse_manifest_json(content: bytes, reference: ImageReference) -> dict[str, object]:
    try:
        document = parse_json(content)
    except ValueError as error:
        raise VerificationError(f"the manifest of {reference.repository}:{reference.name} is not valid JSON") from error
    if not isinstance(document, dict):
        raise VerificationError(f"the manifest of {reference.repository}:{reference.name} is not a JSON object")
    return document


def _find_platform_digest(index: Mapping[str, object], architecture: str, reference: ImageReference) -> str:
    manifests = index.get("manifests")
    for entry in manifests if isinstance(manifests, list) else []:
        platform = entry.get("platform") if isinstance(entry, dict) else None
        if isinstance(platform, dict) and (platform.get("os"), platform.get("architecture")) == ("linux", architecture):
            return str(entry.get("digest"))
    raise NotFoundError(f"image {reference.repository}:{reference.name} is not built for linux/{architecture}")


def _parse_layers(manifest: Mapping[str, object]) -> tuple[BlobDescriptor, ...]:
    layers = manifest.get("layers")
    descriptors = tuple(_parse_descriptor(entry) for entry in (layers if isinstance(layers, list) else []))
    if not descriptors or not all(_DIGEST.fullmatch(blob.digest) for blob in descriptors):
        raise VerificationError("the image's manifest lists no layers with sha256 digests", code="image-digest")
    return descriptors


def _parse_descriptor(entry: object) -> BlobDescriptor:
    """Parse a blob descriptor from a manifest. The result has an empty digest if the entry is not an object."""
    if not isinstance(entry, dict):
        return BlobDescriptor(digest="", size_bytes=0)
    size = entry.get("size", 0)
    return BlobDescriptor(digest=str(entry.get("digest")), size_bytes=size if isinstance(size, int) else 0)


def _compute_digest(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def _iter_chunks(response: Response) -> Iterator[bytes]:
    try:
        yield from response.iter_chunks(_CHUNK_BYTES)
    except (OSError, ValueError) as error:
        raise TransientError(f"connection to the registry failed: {error}") from error


def _convert_http_error(url: str, error: StatusError) -> AccessError | NotFoundError | TransientError:
    match error.code:
        case 401 | 403:
            return AccessError(f"{url}: access denied by the registry (HTTP {error.code})", hint=_HINT_LOGIN)
        case 404:
            return NotFoundError(f"{url}: not found in the registry")
        case _:
            return TransientError(f"{url}: the registry returned HTTP {error.code}")


def _load_registry_trust(host: Host, registry: str, base: str) -> ssl.SSLContext | None:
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
