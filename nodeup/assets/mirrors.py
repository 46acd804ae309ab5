"""Parse the registry mirrors and credentials that operators configure. No I/O.

The rules are from containerd's docs/hosts.md. containerd looks up a directory by the registry's host, and kops uses "*"
for all other registries. containerd appends /v2 to a mirror URL's path unless the path already ends with /v2 or
`override_path` is set.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from urllib.parse import urlsplit

from agents.codec.documents import as_mapping, parse_json
from agents.errors import SpecError
from agents.secret import Secret
from nodeup.spec.node import NodeSpec
from nodeup.spec.section import Section

#: Wildcard that matches every registry without mirrors of its own.
ANY_REGISTRY = "*"
#: Other host names that are commonly used for Docker Hub. Image references use "docker.io".
_DOCKER_HUB_ALIASES = frozenset({"index.docker.io", "www.docker.io", "hub.docker.com"})
_HOST = re.compile(r"([a-z0-9]([a-z0-9._-]*[a-z0-9])?|\[[0-9a-f:]+\])(:\w+)?")

#: Maps the Docker Hub host names that `docker login` writes to the name used in image references.
DOCKER_HUB_ALIASES = {"index.docker.io": "docker.io", "registry-1.docker.io": "docker.io"}


def mirrors_by_registry(containerd: Section) -> dict[str, tuple[str, ...]]:
    """Return the URLs of each registry's mirrors, in the order in which they are tried.

    Entries that containerd could not use are left out. `find_mirror_problems` reports them.
    """
    configured = containerd.section("registryMirrors")
    urls_by_registry: dict[str, tuple[str, ...]] = {}
    for key in sorted(configured.fields):
        if registry := _normalize_registry(key):
            urls = filter(None, map(_normalize_mirror_url, configured.texts(key)))
            urls_by_registry[registry] = tuple(dict.fromkeys((*urls_by_registry.get(registry, ()), *urls)))
    return dict(sorted(urls_by_registry.items()))


def registry_mirrors(spec: NodeSpec) -> tuple[tuple[str, str], ...]:
    """Return containerd's configured mirrors as (registry, base URL) pairs. The registry "*" is a wildcard."""
    return tuple((registry, base) for registry, bases in mirrors_by_registry(spec.containerd).items() for base in bases)


def find_mirror_problems(containerd: Section) -> Iterator[str]:
    """Yield a message for each unusable registry name, URL or password in containerd's mirror configuration.

    These are the entries that `mirrors_by_registry` leaves out.
    """
    configured = containerd.section("registryMirrors")
    for key in sorted(configured.fields):
        where = f"{configured.path}.{key}"
        if not _normalize_registry(key):
            yield (
                f'{where}: expected the host of a registry, such as registry.example.com:5000, or "*" for all; '
                "its mirrors are ignored"
            )
        for text in filter(str.strip, configured.texts(key)):
            # Everything before an "@" may be a password, which must not be logged.
            redacted = text.rpartition("@")[2]
            if not _normalize_mirror_url(text):
                yield (
                    f"{where}: expected a URL such as https://mirror.example.com, found {redacted!r}; "
                    "this mirror is ignored"
                )
            elif "@" in text.split("://", 1)[-1].partition("/")[0]:
                yield (
                    f"{where}: the credentials in the URL of {redacted} are ignored; "
                    "use `kops create secret dockerconfig`"
                )


def is_api_root(url: str) -> bool:
    """Return whether the URL already is the registry's API root, because "v2" appears inside its path.

    Harbor uses such URLs, for example https://harbor.example.com/v2/project.
    """
    return "v2" in urlsplit(url).path.rstrip("/").split("/")[:-1]


def get_api_root(url: str) -> str:
    """Return the root URL of the registry's API, to which repository names are appended."""
    base = url.rstrip("/")
    return base if is_api_root(base) or urlsplit(base).path.endswith("/v2") else f"{base}/v2"


@dataclass(frozen=True, slots=True, kw_only=True)
class RegistryLogin:
    """A username and password, and the registry and repositories that they apply to."""

    #: The registry host, optionally with a port. "*" matches one DNS label, as in "*.dkr.ecr.eu-west-1.amazonaws.com".
    host: str
    #: Repository path prefix that the credentials apply to, or "" for all repositories.
    path: str = ""
    #: The credentials as "username:password".
    pair: Secret
    #: True if the credentials come from containerd's configuration, so the kubelet does not know them.
    is_containerd_setting: bool = field(default=False, compare=False)

    def format_basic_auth(self) -> str:
        """Return the value of the HTTP Authorization header for basic authentication."""
        return f"Basic {base64.b64encode(self.pair.reveal()).decode()}"


def parse_credentials(entry: Mapping[str, object]) -> bytes:
    """Return "username:password" from an auth entry, or b"" if the entry has another kind of token.

    Raises:
        ValueError: If `auth` is not the base64 encoding of "username:password".
    """
    if not entry.get("auth"):
        return (
            f"{entry['username']}:{entry['password']}".encode()
            if entry.get("username") and entry.get("password")
            else b""
        )
    pair = base64.b64decode("".join(str(entry["auth"]).split()), validate=True)
    if b":" not in pair:
        raise ValueError("auth is not in the format username:password")
    return pair


def parse_docker_logins(secret: Secret | None, warn: Callable[..., None]) -> Iterator[RegistryLogin]:
    """Yield the logins in the secret `dockerconfig`, and warn about those that cannot be used."""
    if secret is None:
        return
    try:
        auths = as_mapping(parse_json(secret.reveal()), where="")["auths"]
        pairs = {
            address: parse_credentials(as_mapping(entry, where=""))
            for address, entry in as_mapping(auths, where="").items()
        }
    except ValueError, KeyError, SpecError:
        # The parse error is not logged, because it may quote the secret.
        warn(
            'ignoring invalid secret dockerconfig: expected the format that `docker login` writes, {"auths": '
            '{"<registry>": {"auth": …}}}'
        )
        return
    if without_password := [address for address, pair in pairs.items() if not pair]:
        warn(
            "the secret dockerconfig has no password for %s: `docker login` saved the password in a credential "
            "store (credsStore) instead of the config file; recreate the secret from a file that has an auth field",
            ", ".join(without_password),
        )
    yield from (build_login(address, pair) for address, pair in pairs.items() if pair)


def build_login(address: str, pair: bytes) -> RegistryLogin:
    """Build a login from a registry address in the format that `docker login` writes.

    Examples are "registry.example.com/team" and "https://index.docker.io/v1/".
    """
    host, _, path = address.strip().removeprefix("https://").removeprefix("http://").partition("/")
    names = [name for name in path.split("/") if name not in {"", "v1", "v2"}]
    return RegistryLogin(
        host=DOCKER_HUB_ALIASES.get(host.lower(), host.lower()), path="/".join(names), pair=Secret(pair)
    )


def _normalize_registry(key: str) -> str:
    """Return the host used in image references ("docker.io" for "https://Docker.io/"), or "" if invalid."""
    text = key.strip().lower()
    if text in {ANY_REGISTRY, "_default"}:
        return ANY_REGISTRY
    host, _, path = text.removeprefix("https://").removeprefix("http://").partition("/")
    if path.strip("/") not in {"", "v1", "v2"} or not _HOST.fullmatch(host):
        return ""
    return "docker.io" if host in _DOCKER_HUB_ALIASES else host


def _normalize_mirror_url(text: str) -> str:
    """Return a mirror's URL with a scheme and without credentials or a trailing slash, or "" if it is invalid."""
    stripped = text.strip()
    url = stripped if "://" in stripped else f"https://{stripped}"
    scheme, _, rest = url.partition("://")
    authority, slash, path = rest.partition("/")
    host = authority.rpartition("@")[2]
    if scheme.lower() not in {"http", "https"} or not _HOST.fullmatch(host.lower()) or re.search(r"[\s?#\"\\]", path):
        return ""
    return f"{scheme.lower()}://{host.lower()}{slash}{path}".rstrip("/")
