"""Locate or download the Kubernetes binaries for the tests.

They come from the directory KUBERNETES_PROGRAMS, or from conda-forge, cached in .cache/kubernetes. The tests' own stub
programs (stand_ins.go) are built with Go from conda-forge. KOPS_PROGRAMS and CONTAINERD_PROGRAMS can name directories
that replace the stubs and Debian's containerd.
"""

from __future__ import annotations

import hashlib
import os
import shutil
from pathlib import Path

from tests.machines.harness.shell import HarnessError, host
from tests.support.conda_forge import conda_forge

CACHE = Path(os.environ.get("NODE_AGENTS_CACHE", Path(__file__).resolve().parents[2] / ".cache")) / "kubernetes"
KUBERNETES_VARIABLE = "KUBERNETES_PROGRAMS"
KOPS_VARIABLE = "KOPS_PROGRAMS"
CONTAINERD_VARIABLE = "CONTAINERD_PROGRAMS"
PACKAGES = ("kubernetes-server=1.34.3", "kubernetes-node=1.34.3", "kubernetes-client=1.34.3", "go=1.26")
OLDER_VERSION = "1.33.4"
STAND_INS = Path(__file__).with_name("stand_ins.go")


def kubernetes_programs() -> Path:
    """Return the directory with the Kubernetes binaries.

    It contains kubelet, kubectl, kube-apiserver, kube-controller-manager, kube-scheduler, kube-proxy and
    kube-log-runner.
    """
    return Path(named) if (named := os.environ.get(KUBERNETES_VARIABLE)) else _environment() / "bin"


def older_kubernetes_programs() -> Path:
    """Return the same programs of the previous minor version, which upgrade tests start from."""
    packages = tuple(f"kubernetes-{part}={OLDER_VERSION}" for part in ("server", "node", "client"))
    return conda_forge(CACHE / f"kubernetes-server-{OLDER_VERSION}", packages) / "bin"


def helm_program(version: str) -> Path:
    """Return the Helm binary of a version."""
    return conda_forge(CACHE / f"helm-{version}", (f"kubernetes-helm={version}",)) / "bin/helm"


def kops_programs() -> Path | None:
    """Return the directory with kops' channels and kube-apiserver-healthcheck, or None to use stubs."""
    return Path(named) if (named := os.environ.get(KOPS_VARIABLE)) else None


def containerd_programs() -> Path | None:
    """Return the directory with containerd, containerd-shim-runc-v2 and ctr, or None to use Debian's."""
    return Path(named) if (named := os.environ.get(CONTAINERD_VARIABLE)) else None


def stand_ins() -> Path:
    """Build and return the stub binary, which selects its behavior by the name that it is invoked with."""
    built = CACHE / f"stand-ins-{hashlib.sha256(STAND_INS.read_bytes()).hexdigest()[:12]}"
    if not built.exists():
        go = _environment() / "bin/go"
        scratch = CACHE / "go-build"
        settings = (
            "CGO_ENABLED=0",
            "GO111MODULE=off",
            "GOTOOLCHAIN=local",
            "GOFLAGS=",
            f"GOCACHE={scratch}",
            f"GOPATH={scratch}",
        )
        # Go compiles its standard library too, which takes much longer with inlining and debug information.
        host("env", *settings, go, "build", "-gcflags=all=-l -dwarf=false", "-o", built, STAND_INS, timeout=600)
        shutil.rmtree(scratch)
    return built


def _environment() -> Path:
    """Return the conda environment that contains the packages."""
    try:
        return conda_forge(CACHE / "-".join(PACKAGES[0].split("=")), PACKAGES)
    except HarnessError as error:
        raise HarnessError(f"{error}; set {KUBERNETES_VARIABLE} to a directory with the Kubernetes binaries") from error
