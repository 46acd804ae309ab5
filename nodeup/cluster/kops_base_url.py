"""Notice a KOPS_BASE_URL that names another release than the kops that manages the cluster.

kops loads its own components from that URL. Since 1.36, it also adopts the URL's last segment as its version, and
writes that to kops-version.txt (pkg/nodemodel/wellknownassets/kopsassets.go). The file alone therefore proves nothing.
"""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Iterable, Iterator, Mapping, Sequence

from agents.values.versions import Version
from nodeup.spec.section import Section

STALE_URL_FIX = "set KOPS_BASE_URL to a release for your kops, and run kops update cluster --yes"
_CONTROLLER_ARCHIVE = re.compile(r"/([^/]+)/images/kops-controller-\w+\.tar\.gz")
_PRERELEASE = re.compile(r"-(?:alpha|beta|rc)\.\d+")
_TIMEOUT_SECONDS = 20


def check_base_url(contents: Iterable[bytes], recorded: str, environment: Mapping[str, str]) -> tuple[str, ...]:
    """Return a warning for each stale URL: the one of the last update, and the one in `environment`.

    `contents` are the groups' nodeupconfig.yaml files, and `recorded` is the content of kops-version.txt.
    """
    configs = [Section.parse(content, where="nodeupconfig.yaml") for content in contents]
    current = environment.get("KOPS_BASE_URL", "").partition("?")[0].rstrip("/").rpartition("/")[2]
    segments = (
        *(("the cluster was last updated with a KOPS_BASE_URL", text) for text in _iter_applied_releases(configs)),
        ("this shell has a KOPS_BASE_URL", current),
    )
    urls = {f"{origin} for kops {text}": text for origin, text in segments if Version.try_parse(text)}
    installed = _read_installed_version(environment) if urls else ""
    return tuple(
        f"{url}, but {reason}"
        for url, release in urls.items()
        if (reason := _find_mismatch(release, configs, recorded.strip(), installed))
    )


def _iter_applied_releases(configs: Sequence[Section]) -> Iterator[str]:
    for images in (config.section("images") for config in configs):
        for image in (image for architecture in images.fields for image in images.sections(architecture)):
            yield from _CONTROLLER_ARCHIVE.findall(" ".join(image.texts("sources")))


def _find_mismatch(release: str, configs: Sequence[Section], recorded: str, installed: str) -> str:
    """Return the evidence that `release` is not the release of kops that manages the cluster, or ""."""
    version = Version.parse(release)
    if version < (Version.try_parse(recorded) or version):
        return f"kops-version.txt has {recorded}"
    is_same_stage = _PRERELEASE.findall(installed) == _PRERELEASE.findall(release)
    if (own := Version.try_parse(installed)) and not (own == version and is_same_stage):
        return f"the kops on your PATH is {installed}"
    minor = max(map(_infer_oldest_minor, configs), default=0)
    return f"the node configurations need kops 1.{minor} or later" if version < Version(major=1, minor=minor) else ""


def _infer_oldest_minor(config: Section) -> int:
    """Return the oldest kops 1.x that writes such a configuration. No kops supports a Kubernetes newer than itself."""
    kubernetes = Version.try_parse(config.text("KubernetesVersion"))
    changes = {
        36: config.has("channelsManifest"),
        37: config.has("channelsManifest") and not config.has("usesLegacyGossip"),
        38: config.has("channelsManifest") and not config.has("staticManifests"),
    }
    return max((kubernetes.minor if kubernetes else 0, *(minor for minor, is_seen in changes.items() if is_seen)))


def _read_installed_version(environment: Mapping[str, str]) -> str:
    """Return the version of the operator's kops, or "" if there is none that runs."""
    if not (kops := shutil.which("kops", path=environment.get("PATH", ""))):
        return ""
    argv = (kops, "version", "--short")
    try:
        done = subprocess.run(
            argv, env=environment, stdin=subprocess.DEVNULL, capture_output=True, timeout=_TIMEOUT_SECONDS, check=True
        )
    except OSError, subprocess.SubprocessError:
        return ""
    return done.stdout.decode(errors="replace").strip()
