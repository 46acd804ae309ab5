"""Download the external programs of the suites into the cache, as any user.

    python -m tests.suites.programs        download in advance what the suites of CI need

Tests find each program through an environment variable. If you set a variable yourself, your value is used.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterable
from functools import partial
from pathlib import Path

from tests.kubernetes.assets import CONTAINERD, unpack_debian_packages
from tests.kubernetes.programs import CACHE, kubernetes_programs
from tests.suites.table import SUITES
from tests.support.conda_forge import conda_forge

ROOT = Path(__file__).resolve().parents[2]


def provide(groups: Iterable[str]) -> dict[str, Path]:
    """Download these groups of programs, and return the variables that name them."""
    return {variable: path for group in sorted(groups) for variable, path in _GROUPS[group]().items()}


def _provide_etcd(*versions: str) -> dict[str, Path]:
    # Only Debian's mirrors have every version. The tests for a missing version are skipped, which fails CI.
    subprocess.run([ROOT / "packaging/fetch-etcd", *versions], stdout=subprocess.DEVNULL, check=False)
    return {}


def _provide_kubernetes() -> dict[str, Path]:
    programs = kubernetes_programs()
    return {
        "KUBE_APISERVER": programs / "kube-apiserver",
        "KUBE_CONTROLLER_MANAGER": programs / "kube-controller-manager",
        "KUBECTL": programs / "kubectl",
        "KUBELET": programs / "kubelet",
    }


def _provide_tools() -> dict[str, Path]:
    debian = unpack_debian_packages("bookworm", "busybox", "prometheus", "rust-coreutils")
    return {
        "BUSYBOX": debian / "bin/busybox",
        "CONTAINERD_PROGRAMS": unpack_debian_packages(*CONTAINERD) / "usr/bin",
        "PROMTOOL": debian / "usr/bin/promtool",
        "RUST_COREUTILS": debian / "usr/bin/coreutils",
        "TEST_GARAGE": conda_forge(CACHE / "garage-2.2", ("garage=2.2",)) / "bin/garage",
    }


def _provide_patroni() -> dict[str, Path]:
    """Patroni runs with the machine's /usr/bin/python3."""
    modules = "cdiff click dateutil pkg-resources prettytable psutil psycopg2 six urllib3 wcwidth yaml"
    libraries = ("libicu72", "libldap-2.5-0", "libpq5", "libsasl2-2", "libxml2", "libyaml-0-2")
    packages = ("patroni", "postgresql-15", "postgresql-client-15", *libraries)
    debian = unpack_debian_packages("bookworm", *packages, *(f"python3-{name}" for name in modules.split()))
    return {"PATRONI": debian / "usr/bin/patroni", "POSTGRES": debian / "usr/lib/postgresql/15/bin/postgres"}


_GROUPS = {
    "older-etcd": partial(_provide_etcd, "3.4.23"),
    "debian-etcd": partial(_provide_etcd, "3.4.23", "3.5.30"),
    "kubernetes": _provide_kubernetes,
    "patroni": _provide_patroni,
    "tools": _provide_tools,
}

if __name__ == "__main__":
    provide({group for suite in SUITES if not suite.omitted_because for group in suite.programs})
