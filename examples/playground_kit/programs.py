"""Find or download the programs that the playground runs."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

from agents.errors import AgentError
from etcdmanager.programs.cache import ProgramCache
from etcdmanager.programs.releases import KUBE_APISERVER, Release
from examples.demo_kit.report import check

_ROOT = Path(__file__).resolve().parents[2]
#: The version that the tests use (tests/kubernetes/programs.py).
_VERSION = "1.34.3"
_KUBERNETES = (KUBE_APISERVER, "kube-controller-manager", "kubectl")
_WITHOUT_DOWNLOAD = (
    "retry, set HTTPS_PROXY or NODE_AGENTS_DOWNLOAD_MIRROR, "
    f"or set KUBERNETES_PROGRAMS to a directory with {', '.join(_KUBERNETES[:-1])} and {_KUBERNETES[-1]}"
)


def find_programs(environment: Mapping[str, str]) -> dict[str, Path]:
    """Return the path of each program. Kubernetes comes from the tests' directory, or else as with --download."""
    cache = Path(environment.get("NODE_AGENTS_CACHE", _ROOT / ".cache")).resolve()
    etcd = {name: cache / "etcd/default" / name for name in ("etcd", "etcdctl", "etcdutl")}
    check(etcd["etcd"].exists(), f"etcd was not found in {cache}; run packaging/fetch-etcd")
    directory = Path(environment.get("KUBERNETES_PROGRAMS") or cache / f"kubernetes/kubernetes-server-{_VERSION}/bin")
    of_tests = {name: directory.resolve() / name for name in _KUBERNETES}
    lacking = ", ".join(name for name, path in of_tests.items() if not os.access(path, os.X_OK))
    if not lacking:
        return etcd | of_tests
    check(not environment.get("KUBERNETES_PROGRAMS"), f"KUBERNETES_PROGRAMS ({directory}) lacks {lacking}")
    downloads = ProgramCache(environment)
    found = {name: path for name in _KUBERNETES if (path := downloads.list_binaries(name).get(_VERSION))}
    missing = [Release(program=name, version=_VERSION, platform=downloads.platform) for name in _KUBERNETES]
    missing = [release for release in missing if release.program not in found]
    if missing:
        print(f"Downloading {', '.join(map(str, missing))} …", flush=True)
    try:
        return etcd | found | downloads.provide(missing, may_download=True, purpose="run the playground")
    except AgentError as error:
        # The hint of a download may name flags of etcd-manager, which the playground lacks.
        error.hint = _WITHOUT_DOWNLOAD
        raise
