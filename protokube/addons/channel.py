"""Parse addon channels. No I/O.

A channel lists addons, each with its manifest URL, its Kubernetes versions and the objects that may be pruned. The
format is upstream's (channels/pkg/api), a document of kind Addons. kops before 1.36 did not check the kind, so any
document with a list of addons is accepted. Any other content is treated as the manifest of a single addon, as in kops
1.36 and later.

HTTP URLs keep their query and percent escapes. As in kops, a relative manifest URL does not inherit the channel's
query.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from urllib.parse import urljoin, urlsplit

from agents.codec.decode import decode
from agents.codec.documents import as_list, as_mapping, load_yaml_all
from agents.errors import SpecError


@dataclass(frozen=True, slots=True, kw_only=True)
class PruneKind:
    """A Kubernetes kind and selectors. Matching objects are deleted if the addon's manifest no longer lists them."""

    kind: str
    group: str = ""
    #: The namespaces to search. Empty means all namespaces.
    namespaces: tuple[str, ...] = ()
    label_selector: str = ""
    field_selector: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Addon:
    """An addon as specified in a channel."""

    name: str
    #: The namespace whose annotation records the installed version of the addon. The addon's objects specify their own
    #: namespaces.
    namespace: str = "kube-system"
    #: The URL of the channel.
    channel: str
    #: The URL of the manifest.
    manifest: str
    #: Normally the SHA-256 of the manifest. Any other value, including "", is not verified against the manifest and is
    #: only compared with the installed addon's value to detect a change.
    manifest_hash: str = ""
    id: str = ""
    #: The range of Kubernetes versions that the addon applies to. "" means all versions.
    kubernetes_version: str = ""
    #: The nodes that need a rolling update after the addon changes: control-plane, workers or all. "" means none.
    needs_rolling_update: str = ""
    #: Whether the addon needs a dedicated CA from which cert-manager issues its certificates.
    needs_pki: bool = False
    prune: tuple[PruneKind, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class AddonChannel:
    """The addons of a channel, and an error message for each invalid entry that was skipped."""

    addons: tuple[Addon, ...]
    problems: tuple[str, ...] = ()


def parse_channel(content: bytes, url: str) -> AddonChannel:
    """Parse the channel that was read from `url`.

    Raises:
        SpecError: If the document as a whole is invalid.
    """
    documents = load_yaml_all(content, where=url)
    if not documents:
        return AddonChannel(addons=())
    first = _casefold_keys(documents[0], url)
    has_addons_kind = str(first.get("kind") or "").casefold() == "addons"
    spec = (
        _casefold_keys(first.get("spec"), f"{url}: spec")
        if has_addons_kind or isinstance(first.get("spec"), dict)
        else {}
    )
    if not has_addons_kind and "addons" not in spec:
        return AddonChannel(addons=(_addon_from_manifest(content, url),))
    name = str(_casefold_keys(first.get("metadata"), f"{url}: metadata").get("name") or "")
    entries = as_list(spec.get("addons"), where=f"{url}: spec.addons")
    addons = []
    problems = []
    for index, entry in enumerate(entries):
        if entry is not None:
            try:
                addons.append(_parse_addon(entry, name, url, where=f"{url}: spec.addons[{index}]"))
            except SpecError as error:
                problems.append(str(error))
    return AddonChannel(addons=tuple(addons), problems=tuple(problems))


@dataclass(frozen=True, slots=True, kw_only=True)
class _PruneSpec:
    kinds: tuple[PruneKind, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class _ChannelEntry:
    name: str = ""
    namespace: str = ""
    manifest: str = ""
    manifest_hash: str = ""
    id: str = ""
    kubernetes_version: str = ""
    needs_rolling_update: str = ""
    needs_pki: bool = False
    prune: _PruneSpec | None = None


def _casefold_keys(document: object, where: str) -> dict[str, object]:
    """Return the mapping with lower-case keys, because upstream matches field names case-insensitively."""
    return {key.casefold(): value for key, value in as_mapping(document, where=where).items()}


def _parse_addon(entry: object, channel_name: str, url: str, *, where: str) -> Addon:
    parsed = decode(_ChannelEntry, entry, where=where).value
    name = parsed.name or channel_name
    if not name or not parsed.manifest:
        raise SpecError(f"{where}: addon {name or 'without a name'}: expected a manifest URL, found none")
    return Addon(
        name=name,
        namespace=parsed.namespace or "kube-system",
        channel=url,
        manifest=_resolve_manifest_url(parsed.manifest, url),
        manifest_hash=parsed.manifest_hash,
        id=parsed.id,
        kubernetes_version=parsed.kubernetes_version,
        needs_rolling_update=parsed.needs_rolling_update,
        needs_pki=parsed.needs_pki,
        prune=parsed.prune.kinds if parsed.prune else (),
    )


def _addon_from_manifest(content: bytes, url: str) -> Addon:
    """Build the addon for a plain manifest.

    As in upstream, the name is derived from the URL, and the hash excludes leading and trailing whitespace.
    """
    name = f"manifest-{hashlib.sha256(url.encode()).hexdigest()[:12]}"
    return Addon(name=name, channel=url, manifest=url, manifest_hash=hashlib.sha256(content.strip()).hexdigest())


def _resolve_manifest_url(manifest: str, url: str) -> str:
    """Resolve a manifest URL that may be relative to the channel's URL.

    `urljoin` does not support schemes such as s3://, so the scheme is swapped temporarily.
    """
    if urlsplit(manifest).scheme:
        return manifest
    scheme, separator, rest = url.partition("://")
    if not separator:
        return urljoin(url, manifest)
    return scheme + urljoin(f"http://{rest}", manifest).removeprefix("http")
