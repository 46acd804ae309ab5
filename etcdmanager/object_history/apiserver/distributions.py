"""Find the files of a control plane that kops, kubeadm, kubespray, RKE2 or k3s has installed on this machine.

kubespray and Cluster API use kubeadm, and RKE2 shares the layout of k3s. The sources of the paths are:

    kubeadm  kubernetes/kubernetes: cmd/kubeadm/app/constants/constants.go
    k3s      k3s-io/k3s: pkg/datadir/datadir.go, pkg/daemons/control/deps/deps.go, pkg/configfilearg/parser.go
    RKE2     rancher/rke2: pkg/cli/cmds/server.go, pkg/executor/staticpod/staticpod.go
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from agents.codec.documents import as_mapping, load_yaml
from agents.errors import SpecError
from agents.host.user_files import read_user_file

#: The directory of the static pods of kops and kubeadm.
MANIFESTS = "etc/kubernetes/manifests"
ROOT = Path("/")


def find_static_pod(program: str, *, root: Path = ROOT) -> Path | None:
    """Return the manifest of kube-apiserver or etcd, or None if this user can read none."""
    rke2 = find_data_directory("rke2", root=root) / "agent/pod-manifests"
    return _find_readable(
        (root / MANIFESTS / f"{program}.manifest", root / MANIFESTS / f"{program}.yaml", rke2 / f"{program}.yaml")
    )


def find_k3s_encryption_config(*, root: Path = ROOT) -> Path | None:
    """Return the encryption configuration of k3s, whose API server has no manifest that would name the file."""
    return _find_readable([find_data_directory("k3s", root=root) / "server/cred/encryption-config.json"])


def find_admin_kubeconfig(*, root: Path = ROOT) -> Path | None:
    """Return the administrator's kubeconfig of kubeadm, RKE2 or k3s, or None if this user can read none."""
    names = ("etc/kubernetes/admin.conf", "etc/rancher/rke2/rke2.yaml", "etc/rancher/k3s/k3s.yaml")
    return _find_readable(root / name for name in names)


def find_data_directory(program: str, *, root: Path = ROOT) -> Path:
    """Return the data directory of "k3s" or "rke2" from its configuration files, or else the default."""
    directory = f"/var/lib/rancher/{program}"
    config = root / "etc/rancher" / program / "config.yaml"
    paths = [config]
    with suppress(OSError):
        paths += sorted(path for path in Path(f"{config}.d").iterdir() if path.suffix.lower() in {".yaml", ".yml"})
    for path in paths:
        with suppress(OSError, SpecError):
            settings = as_mapping(load_yaml(read_user_file(path), where=str(path)), where=str(path))
            directory = str(settings.get("data-dir") or directory)
    return root / directory.lstrip("/")


def _find_readable(paths: Iterable[Path]) -> Path | None:
    return next((path for path in paths if os.access(path, os.R_OK)), None)
