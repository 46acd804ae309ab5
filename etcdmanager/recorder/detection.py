"""Detect the endpoints and client certificate of the etcd that this machine's Kubernetes distribution uses.

Only files are read. In addition to those in `distributions`, the sources of the paths are:

    kops       kubernetes/kops: nodeup/pkg/model/kube_apiserver.go, pkg/model/components/apiserver.go
    kubeadm    kubernetes/kubernetes: cmd/kubeadm/app/phases/controlplane/manifests.go
    kubespray  kubernetes-sigs/kubespray: roles/etcd/templates/etcd.env.j2 and etcd-events.env.j2
    k3s, RKE2  k3s-io/k3s: pkg/etcd/etcd.go, pkg/daemons/executor/executor.go
"""

from __future__ import annotations

import shlex
from pathlib import Path
from urllib.parse import urlsplit

from agents.codec.documents import as_mapping, load_yaml
from agents.errors import SpecError
from agents.host.assignments import parse_environment_file
from agents.host.os_errors import translate_os_errors
from agents.host.user_files import read_user_file
from etcdmanager.config.spec import format_endpoint
from etcdmanager.object_history.apiserver.distributions import MANIFESTS, ROOT, find_data_directory
from etcdmanager.object_history.apiserver.static_pod import PROGRAM, parse_component
from etcdmanager.recorder.connection import EtcdConnection

#: The resource by which kube-apiserver's --etcd-servers-overrides selects each etcd cluster other than main.
_RESOURCES = {"events": "/events", "leases": "coordination.k8s.io/leases"}
_RANCHER_PROGRAMS = {"rke2": "RKE2", "k3s": "k3s"}
#: The address with which a client on this machine reaches each local listen address.
_LOCAL_HOSTS = {"127.0.0.1": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::1": "::1", "::": "::1"}  # noqa: S104 - not bound
_DEFAULT_URL = "https://127.0.0.1:2379"


def detect_connection(etcd: str, *, root: Path = ROOT) -> EtcdConnection | None:
    """Return the connection to the etcd cluster main, events or leases, or None if no distribution has that cluster.

    Raises:
        SpecError: If several distributions are installed, a file is invalid, or k3s or RKE2 does not run etcd.
        AccessError: If this user cannot read a distribution's files.
    """
    manifests = root / MANIFESTS
    candidates = [
        _read_api_server(manifests / f"{PROGRAM}.manifest", etcd, "kops"),
        _detect_kubespray(root, etcd)
        or _read_api_server(manifests / f"{PROGRAM}.yaml", etcd, "kubeadm")
        or (_detect_kubeadm_member(root) if etcd == "main" else None),
        *(_detect_rancher(root, program) for program in _RANCHER_PROGRAMS if etcd == "main"),
    ]
    found = [candidate for candidate in candidates if candidate is not None]
    if len(found) > 1:
        raise SpecError(
            f"cannot choose an etcd, because this machine has {' and '.join(each.description for each in found)}",
            code="usage",
            hint="pass " + ", or ".join(map(_format_options, found)),
        )
    if not found:
        for program in _RANCHER_PROGRAMS:
            _reject_other_datastore(root, program)
    return found[0] if found else None


def _read_api_server(manifest: Path, etcd: str, distribution: str) -> EtcdConnection | None:
    """Return the settings of kube-apiserver, which are right for both a local and an external etcd."""
    if (content := _read_if_exists(manifest)) is None:
        return None
    server = parse_component(content, (PROGRAM,), where=str(manifest))
    if etcd == "main":
        endpoints = server.get_flag_values("--etcd-servers")
    else:
        overrides = (item.partition("#") for item in server.get_flag_values("--etcd-servers-overrides"))
        endpoints = next((urls.split(";") for name, _, urls in overrides if name == _RESOURCES.get(etcd)), [])
    if not endpoints:
        return None
    return EtcdConnection(
        endpoints=tuple(endpoints),
        description=f"{distribution} ({manifest})",
        ca_file=server.to_host_path(server.get_flag("--etcd-cafile")),
        certificate_file=server.to_host_path(server.get_flag("--etcd-certfile")),
        key_file=server.to_host_path(server.get_flag("--etcd-keyfile")),
    )


def _detect_kubeadm_member(root: Path) -> EtcdConnection | None:
    """Detect a member without an API server: a dedicated machine, or one whose manifests a restore has moved away."""
    manifest = root / MANIFESTS / "etcd.yaml"
    ca_file = root / "etc/kubernetes/pki/etcd/ca.crt"
    urls = _DEFAULT_URL
    if (content := _read_if_exists(manifest)) is not None:
        member = parse_component(content, ("etcd",), where=str(manifest))
        urls = member.get_flag("--listen-client-urls") or urls
        ca_file = Path(member.to_host_path(member.get_flag("--trusted-ca-file")) or ca_file)
    certificate = ca_file.with_name("healthcheck-client.crt")
    if not _exists(certificate):
        return None
    return EtcdConnection(
        endpoints=_select_local_url(urls),
        description=f"kubeadm ({ca_file.parent})",
        ca_file=str(ca_file),
        certificate_file=str(certificate),
        key_file=str(certificate.with_suffix(".key")),
    )


def _detect_kubespray(root: Path, etcd: str) -> EtcdConnection | None:
    path = root / ("etc/etcd.env" if etcd == "main" else f"etc/etcd-{etcd}.env")
    # Only the file of the main cluster has the settings for etcdctl.
    member = _read_variables(path)
    client = _read_variables(root / "etc/etcd.env")
    if "ETCD_LISTEN_CLIENT_URLS" not in member or not client.keys() >= {"ETCDCTL_CERT", "ETCDCTL_KEY"}:
        return None
    return EtcdConnection(
        endpoints=_select_local_url(member["ETCD_LISTEN_CLIENT_URLS"]),
        description=f"kubespray ({path})",
        ca_file=client.get("ETCDCTL_CACERT", ""),
        certificate_file=client["ETCDCTL_CERT"],
        key_file=client["ETCDCTL_KEY"],
    )


def _detect_rancher(root: Path, program: str) -> EtcdConnection | None:
    server = find_data_directory(program, root=root) / "server"
    # The certificates and db/etcd exist with every datastore. k3s itself tests for the write-ahead log.
    if not _exists(server / "db/etcd/member/wal"):
        return None
    config = server / "db/etcd/config"
    settings = as_mapping(load_yaml(_read_if_exists(config) or b"{}", where=str(config)), where=str(config))
    return EtcdConnection(
        endpoints=_select_local_url(str(settings.get("listen-client-urls") or _DEFAULT_URL)),
        description=f"{_RANCHER_PROGRAMS[program]} ({server})",
        ca_file=str(server / "tls/etcd/server-ca.crt"),
        certificate_file=str(server / "tls/etcd/client.crt"),
        key_file=str(server / "tls/etcd/client.key"),
    )


def _reject_other_datastore(root: Path, program: str) -> None:
    """Raise SpecError if this machine is a server of k3s or RKE2 that has no etcd member."""
    server = find_data_directory(program, root=root) / "server"
    name = _RANCHER_PROGRAMS[program]
    if _exists(server / "db/etcd/member/wal"):
        return
    if _exists(database := server / "db/state.db"):
        raise SpecError(
            f"{name} stores its data in SQLite through kine ({database}), and only etcd can be recorded",
            code="not-etcd",
            hint="back up that file instead"
            + (", or restart k3s with --cluster-init, which moves the data to etcd" if program == "k3s" else ""),
        )
    if _exists(server / "tls/etcd"):
        raise SpecError(
            f"{name} runs no etcd member on this machine: {server / 'db/etcd/member'} does not exist",
            code="not-etcd",
            hint="run the command on a server with the etcd role, or pass --endpoints, --cacert, --cert and --key "
            "for an external etcd; an SQL database behind kine cannot be recorded",
        )


def _select_local_url(listen_urls: str) -> tuple[str, ...]:
    """Return a loopback URL on which etcd listens, or else all of its URLs."""
    urls = tuple(url.strip() for url in listen_urls.split(","))
    for url in urls:
        try:
            parsed = urlsplit(url)
            if parsed.hostname in _LOCAL_HOSTS and parsed.port:
                return (f"{parsed.scheme}://{format_endpoint(_LOCAL_HOSTS[parsed.hostname], parsed.port)}",)
        except ValueError:  # `build_connection` reports invalid URLs.
            continue
    return urls


def _format_options(connection: EtcdConnection) -> str:
    values = {
        "--endpoints": ",".join(connection.endpoints),
        "--cacert": connection.ca_file,
        "--cert": connection.certificate_file,
        "--key": connection.key_file,
    }
    return " ".join(shlex.join(pair) for pair in values.items() if pair[1])


def _read_variables(path: Path) -> dict[str, str]:
    return parse_environment_file(_read_if_exists(path) or b"")


def _read_if_exists(path: Path) -> bytes | None:
    with translate_os_errors("read", str(path)):
        return read_user_file(path) if _exists(path) else None


def _exists(path: Path) -> bool:
    """Raise AccessError if a directory hides the answer, so that a missing sudo is not reported as a missing etcd."""
    with translate_os_errors("read", str(path)):
        try:
            path.stat()
        except FileNotFoundError, NotADirectoryError:
            return False
    return True
