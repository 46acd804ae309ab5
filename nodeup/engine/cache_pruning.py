"""Remove cached assets that neither of the last two complete runs used.

Every upgrade adds 250 MB to the cache, and operators rarely clean it up. Only files with names that this nodeup or
upstream's generates are removed. Assets are kept for two runs so that they are still cached if the operator rolls the
cluster back to its previous version.
"""

from __future__ import annotations

import json
import logging
import re
import shutil
import time
from collections.abc import Collection, Iterable, Sequence
from datetime import timedelta
from pathlib import Path

from agents.codec.documents import parse_json
from agents.errors import NotFoundError
from agents.host import strict_paths
from agents.host.os_errors import translate_os_errors
from agents.host.protocol import Host
from agents.host.reading import list_names_if_exists
from nodeup.assets.download import build_cache_file_name
from nodeup.assets.image import image_directory
from nodeup.assets.registry import parse_reference
from nodeup.engine.graph import Step
from nodeup.paths import STATE_DIRECTORY
from nodeup.resources.asset import Asset
from nodeup.resources.image import ImageArchive, ImageFiles
from nodeup.resources.package import AptSource

log = logging.getLogger(__name__)

#: File that lists the cache entries used by each recent complete nodeup run, newest run first.
USAGE_FILE = f"{STATE_DIRECTORY}/cache-uses.json"
RUNS_TO_KEEP = 2
#: Time limit for pruning the cache. Unused entries that are left over are removed after the next nodeup run.
PRUNE_TIME_LIMIT = timedelta(seconds=5)
#: Matches the names of downloaded files, including upstream's image files, which have no algorithm prefix
#: (upup/pkg/fi/assetstore.go).
_MANAGED_NAME = re.compile(r"(sha256:[0-9a-f]{64}|url:[0-9a-f]{64}|[0-9a-f]{64})_[A-Za-z0-9_-]*")
#: Matches partial downloads and temporary directories of archives that are being unpacked.
_PARTIAL = re.compile(rf"\.({_MANAGED_NAME.pattern})\.(\d+-\d+-\d+\.partial|\d+\.tmp)")

#: Replaces `USAGE_FILE` if the trial is committed. Until then, the approved configuration keeps its assets.
TRIAL_USAGE_FILE = f"{STATE_DIRECTORY}/trial-cache-uses.json"


def prune_cache(
    host: Host,
    directory: str,
    in_use: Collection[str],
    *,
    longest: timedelta = PRUNE_TIME_LIMIT,
    is_trial: bool = False,
) -> tuple[str, ...]:
    """Record which cache entries a complete run used, then remove the entries that no recent run used.

    Return the names of the removed entries. A rollout's trial counts as one run, and only once it is committed.

    Raises:
        AgentError: On a disk error. The entries that were not removed yet are retried after the next run.
    """
    uses = [sorted(in_use), *_read_previous_uses(host)][:RUNS_TO_KEEP]
    host.write(TRIAL_USAGE_FILE if is_trial else USAGE_FILE, json.dumps(uses, indent=0).encode() + b"\n", mode=0o600)
    return _remove(host, directory, find_unused_cache_entries(_list_cache_names(host, directory), uses), longest)


def free_cache_space(host: Host, directory: str, in_use: Collection[str]) -> tuple[str, ...]:
    """Remove every cache entry that the current plan does not use, to free space on a full disk.

    This includes the previous run's assets, which can be downloaded again. The return value and errors are the same as
    for `prune_cache`.
    """
    unused = find_unused_cache_entries(_list_cache_names(host, directory), [in_use] * RUNS_TO_KEEP)
    return _remove(host, directory, unused, PRUNE_TIME_LIMIT)


def collect_used_cache_names(
    steps: Iterable[Step], source_names: dict[str, str], kept: Iterable[str]
) -> frozenset[str]:
    """Return the names of the cache entries that a plan uses. No I/O.

    Files extracted from an image are named as "images/<directory>". `source_names` maps each asset's first URL to the
    name of its cache entry. `kept` lists additional names to keep, such as a bundle's images.
    """
    cache_names = set(kept)
    for step in steps:
        match step:
            case Asset():
                cache_names.add(source_names[step.url])
            case ImageArchive():
                cache_names.add(build_cache_file_name(step.sources, step.hash.removeprefix("sha256:")))
            case ImageFiles():
                cache_names.add(f"images/{image_directory(Path(), parse_reference(step.image)).name}")
            case AptSource():
                cache_names.add(build_cache_file_name((step.keyring_url,), None))
    return frozenset(cache_names)


def find_unused_cache_entries(names: Iterable[str], uses: Sequence[Collection[str]]) -> tuple[str, ...]:
    """Return the cache names that none of the recent runs used, sorted. No I/O.

    The result is empty until `RUNS_TO_KEEP` runs have been recorded. An entry under "extracted/" is in use if its
    archive is, and a partial file is in use if its complete file is.
    """
    if len(uses) < RUNS_TO_KEEP:
        return ()
    used = frozenset().union(*uses)
    return tuple(
        sorted(name for name in names if (owner := _get_parent_asset_name(name)) is not None and owner not in used)
    )


def _remove(host: Host, directory: str, names: Iterable[str], longest: timedelta) -> tuple[str, ...]:
    removed = []
    deadline = time.monotonic() + longest.total_seconds()
    for name in names:
        if time.monotonic() > deadline:
            break
        path = Path(host.local_path(f"{directory.rstrip('/')}/{name}"))
        with translate_os_errors("remove", f"{directory}/{name}"):
            if strict_paths.is_dir(path) and not strict_paths.is_symlink(path):
                shutil.rmtree(path)
            else:
                path.unlink(missing_ok=True)
        removed.append(name)
    if removed:
        log.info("removed unused entries from %s: %s", directory, ", ".join(removed))
    return tuple(removed)


def _get_parent_asset_name(name: str) -> str | None:
    """Return the cache name of the asset that the entry `name` belongs to, or None if nodeup does not manage it.

    The entry is kept for as long as that asset is in use.
    """
    if name.startswith("images/"):
        return name
    base = name.removeprefix("extracted/")
    partial = _PARTIAL.fullmatch(base)
    if partial is not None:
        return partial[1]
    return base if _MANAGED_NAME.fullmatch(base) else None


def _list_cache_names(host: Host, directory: str) -> list[str]:
    return [
        f"{subdirectory}{name}"
        for subdirectory in ("", "extracted/", "images/")
        for name in list_names_if_exists(host, f"{directory.rstrip('/')}/{subdirectory}".rstrip("/"))
    ]


def _read_previous_uses(host: Host) -> list[list[str]]:
    try:
        document = parse_json(host.read(USAGE_FILE))
        return [[str(name) for name in run] for run in document]
    except NotFoundError, ValueError, TypeError:
        return []
