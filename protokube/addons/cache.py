"""Read channels and manifests from their stores, and cache the last good copy of each on disk.

The cache allows addons to be applied while the state store is unreachable, for example after an etcd restore.

    /var/lib/node-agents/protokube/addons/<SHA-256 of the URL>     mode 0600: a manifest may contain Secrets
"""

from __future__ import annotations

import hashlib
import logging
import re
from collections.abc import Collection, Mapping
from datetime import timedelta
from urllib.parse import unquote

from agents.errors import AccessError, AgentError, NotFoundError, VerificationError, none_on_error
from agents.host.protocol import Host
from agents.host.reading import list_names_if_exists
from agents.stores.protocol import Store
from agents.stores.url import open_store, split_blob_url
from protokube.addons.channel import Addon, AddonChannel, parse_channel

log = logging.getLogger(__name__)

CACHE_DIRECTORY = "/var/lib/node-agents/protokube/addons"
#: The format of a manifestHash written by kops. Hand-written channels may use any string, which only signals a change.
_SHA256 = re.compile(r"[0-9a-f]{64}")
#: Maximum time to wait for an unreachable store before falling back to the cached copy.
_STORE_TIMEOUT = timedelta(seconds=20)


class AddonCache:
    """A read-through disk cache of addon channels and manifests, keyed by URL.

    Pass `keeps=False` to use the cache without writing to it.
    """

    def __init__(self, host: Host, environment: Mapping[str, str], *, keeps: bool = True) -> None:
        self._host = host
        self._environment = environment
        self._is_writable = keeps
        self._stores: dict[str, Store] = {}
        #: For each URL that was served from the cache, a message with the reason. An entry is removed once the store
        #: responds again.
        self.troubles: dict[str, str] = {}

    def read_channel(self, url: str) -> AddonChannel:
        """Read a channel from its store, or from the cache if the store cannot be read.

        Raises:
            SpecError: If the channel is invalid.
        """
        content = self._read_with_fallback(url)
        channel = parse_channel(content, url)
        self._write_cached(url, content)
        return channel

    def read_manifest(self, addon: Addon) -> bytes:
        """Return an addon's manifest, reading from the store only if the cache has no copy with the expected hash.

        Raises:
            VerificationError: If the manifest does not match the hash in the channel. Either the store is being updated
                or the channel is wrong.
        """
        expected = addon.manifest_hash.lower()
        if not _SHA256.fullmatch(expected):
            content = self._read_with_fallback(addon.manifest)
            self._write_cached(addon.manifest, content)
            return content
        copy = self._read_cached(addon.manifest)
        if copy is not None and _matches_hash(copy, expected):
            return copy
        content = self.read_from_store(addon.manifest)
        if not _matches_hash(content, expected):
            actual = hashlib.sha256(content).hexdigest()
            raise VerificationError(
                f"{addon.manifest}: checksum mismatch: {addon.channel} expects SHA-256 {expected}, found {actual}",
                code="addon-hash",
                hint="kops update cluster --yes rewrites both the channel and the manifest",
            )
        self._write_cached(addon.manifest, content)
        return content

    def evict_except(self, urls: Collection[str]) -> None:
        """Remove all cached copies except those of `urls`."""
        self.troubles = {url: trouble for url, trouble in self.troubles.items() if url in urls}
        kept = {_cache_path(url) for url in urls}
        try:
            for path in (f"{CACHE_DIRECTORY}/{name}" for name in list_names_if_exists(self._host, CACHE_DIRECTORY)):
                if path not in kept:
                    self._host.remove(path)
        except AgentError as error:
            log.warning("failed to remove obsolete files from the addon cache: %s", error)

    def _read_with_fallback(self, url: str) -> bytes:
        try:
            content = self.read_from_store(url)
        except AgentError as error:
            copy = self._read_cached(url)
            if copy is None:
                raise
            if url not in self.troubles:
                log.warning("cannot read %s, using the cached copy: %s", url, error)
            self.troubles[url] = f"cannot read {url}, using the cached copy: {error}"
            return copy
        self.troubles.pop(url, None)
        return content

    def read_from_store(self, url: str) -> bytes:
        """Read a channel or a manifest without checking its hash or caching it."""
        if url.strip().lower().startswith(("http://", "https://")):
            return open_store(url, environment=self._environment).read("")
        try:
            return self._read_blob(url)
        except NotFoundError, AccessError:
            # Retry with the URL percent-decoded, because upstream decodes object URLs. AccessError is included, because
            # S3 reports a missing key as access denied if the caller may not list the bucket.
            if unquote(url) == url:
                raise
            return self._read_blob(unquote(url))

    def _read_blob(self, url: str) -> bytes:
        parent, key = split_blob_url(url)
        if parent not in self._stores:
            self._stores[parent] = open_store(parent, environment=self._environment, patience=_STORE_TIMEOUT)
        return self._stores[parent].read(key)

    def _read_cached(self, url: str) -> bytes | None:
        """Return the cached copy, or None if it is missing or unreadable, so that the caller relies on the store."""
        return none_on_error(AgentError, lambda: self._host.read(_cache_path(url)))

    def _write_cached(self, url: str, content: bytes) -> None:
        """Write a copy to the cache. Errors are only logged, so that a full disk does not block applying addons."""
        try:
            if self._is_writable and self._read_cached(url) != content:
                self._host.write(_cache_path(url), content, mode=0o600)
        except AgentError as error:
            log.warning("failed to cache %s: %s", url, error)


def _cache_path(url: str) -> str:
    return f"{CACHE_DIRECTORY}/{hashlib.sha256(url.encode()).hexdigest()}"


def _matches_hash(content: bytes, expected: str) -> bool:
    """Return whether `content` has the expected hash, with or without surrounding whitespace.

    Upstream strips the whitespace before hashing a channel that is itself a manifest.
    """
    return expected in {hashlib.sha256(variant).hexdigest() for variant in (content, content.strip())}
