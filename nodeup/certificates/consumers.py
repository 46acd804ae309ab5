"""The pods that use each certificate, and whether they need a restart to load a new one. No I/O.

The table is based on each component's source code.

    reloads automatically                 kube-apiserver (all of its files: serving, etcd, kubelet, aggregator), the
                                          serving certificates of kube-controller-manager and kube-scheduler, and
                                          Cilium's etcd client certificate
    reads only at startup                 every kubeconfig, because the certificate is embedded; kops-controller,
                                          aws-iam-authenticator, and the API server's health check
    never sees a new file                 kops-channels, which mounts the file itself and not its directory

systemd units are not listed here, because they declare their own inputs (see `nodeup.resources.unit`).
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from types import MappingProxyType

from nodeup.resources.container_restart import ReadOnceContainer


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateConsumer:
    """A pod that uses a certificate."""

    pod: str
    #: The container that must be restarted to load a new certificate, or "" if the pod reloads it automatically.
    restarted: str = ""


_API_SERVER = (CertificateConsumer(pod="kube-apiserver"),)

#: The pods that use each certificate, keyed by certificate name. No pod uses a certificate that is not listed.
CONSUMERS: Mapping[str, tuple[CertificateConsumer, ...]] = MappingProxyType(
    {
        "master": _API_SERVER,
        "etcd-client": _API_SERVER,
        "kubelet-api": _API_SERVER,
        "apiserver-aggregator": _API_SERVER,
        # kubelet probes the API server through this sidecar. If its certificate expired, kubelet would keep killing the
        # API server.
        "kube-apiserver-healthcheck": (CertificateConsumer(pod="kube-apiserver", restarted="healthcheck"),),
        "kube-controller-manager-server": (CertificateConsumer(pod="kube-controller-manager"),),
        "kube-controller-manager": (
            CertificateConsumer(pod="kube-controller-manager", restarted="kube-controller-manager"),
        ),
        "kube-scheduler-server": (CertificateConsumer(pod="kube-scheduler"),),
        "kube-scheduler": (CertificateConsumer(pod="kube-scheduler", restarted="kube-scheduler"),),
        "kube-proxy": (CertificateConsumer(pod="kube-proxy", restarted="kube-proxy"),),
        "kube-router": (CertificateConsumer(pod="kube-router", restarted="kube-router"),),
        "etcd-client-cilium": (CertificateConsumer(pod="cilium"),),
        "kops-controller": (CertificateConsumer(pod="kops-controller", restarted="kops-controller"),),
        "aws-iam-authenticator": (CertificateConsumer(pod="aws-iam-authenticator", restarted="aws-iam-authenticator"),),
        "kops": (CertificateConsumer(pod="kops-channels", restarted="kops-channels"),),
    }
)

#: The end of the path of each certificate that a container reads only at startup. A rollback has no plan to ask.
_PATH_ENDINGS = {
    "kube-apiserver-healthcheck": "/kube-apiserver-healthcheck/secrets/client.crt",
    "kops-controller": "/kops-controller/kops-controller.crt",
    "aws-iam-authenticator": "/aws-iam-authenticator/cert.pem",
    **{
        name: f"/var/lib/{name}/kubeconfig"
        for name in ("kops", "kube-controller-manager", "kube-proxy", "kube-router", "kube-scheduler")
    },
}


def find_certificate_readers(paths: Collection[str]) -> tuple[ReadOnceContainer, ...]:
    """Like `find_containers_to_restart`, for any changed files."""
    files = [(name, path) for name, ending in _PATH_ENDINGS.items() for path in paths if path.endswith(ending)]
    return find_containers_to_restart(files)


def find_containers_to_restart(files: Collection[tuple[str, str]]) -> tuple[ReadOnceContainer, ...]:
    """Return the containers that must be restarted to load the given certificate files.

    `files` are (certificate name, path) pairs. A container needs a restart if it reads the file only at startup.
    """
    paths_by_container: dict[tuple[str, str], list[str]] = {}
    for name, path in files:
        for consumer in CONSUMERS.get(name, ()):
            if consumer.restarted:
                paths_by_container.setdefault((consumer.pod, consumer.restarted), []).append(path)
    return tuple(
        ReadOnceContainer(pod=pod, container=container, files=tuple(sorted(paths)))
        for (pod, container), paths in sorted(paths_by_container.items())
    )
