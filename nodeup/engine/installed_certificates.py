"""Find certificates and keys in the files that components read them from.

Upstream nodeup stores certificates nowhere else, so this is how they are found on a machine that upstream configured.

    Certificate or BootstrapCertificates ──cert, key──► two files           /srv/kubernetes/kubelet-server.{crt,key}
                                         └──kubeconfig──► one file          /var/lib/kubelet/kubeconfig

The caller checks whether a certificate that was found satisfies the request.
"""

from __future__ import annotations

import base64
from collections.abc import Iterable

from agents.codec.documents import as_list, as_mapping, as_str, load_yaml
from agents.errors import NotFoundError, SpecError
from agents.host.protocol import Host
from agents.secret import Secret
from nodeup.resources.certificate import Kubeconfig
from nodeup.resources.content import FromResource
from nodeup.resources.context import InstalledCertificateFinder
from nodeup.resources.file import File
from nodeup.resources.kinds import AnyResource


def build_certificate_finder(host: Host, resources: Iterable[AnyResource]) -> InstalledCertificateFinder:
    """Return a function that looks up certificates in the target files of these resources. No file is read yet."""
    files: dict[tuple[str, str], str] = {}
    kubeconfigs: list[Kubeconfig] = []
    for resource in resources:
        if isinstance(resource, File) and isinstance(resource.content, FromResource):
            files.setdefault((resource.content.producer, resource.content.output), resource.path)
        if isinstance(resource, Kubeconfig):
            kubeconfigs.append(resource)
    configs = {
        (kubeconfig.certificate, kubeconfig.cert_output, kubeconfig.key_output): files[kubeconfig.id, "config"]
        for kubeconfig in kubeconfigs
        if (kubeconfig.id, "config") in files
    }

    def find(producer: str, cert_output: str, key_output: str) -> tuple[bytes, Secret] | None:
        try:
            cert, key = files.get((producer, cert_output)), files.get((producer, key_output))
            # kubelet's client certificate can be planned in both forms, but upstream writes only the kubeconfig.
            if cert is not None and key is not None and host.stat(cert) is not None:
                return _extract_leaf_certificate(host.read(cert)), Secret(host.read(key))
            config = configs.get((producer, cert_output, key_output))
            return None if config is None else _parse_kubeconfig_credentials(host.read(config))
        except NotFoundError, SpecError:
            return None

    return find


def _extract_leaf_certificate(pem: bytes) -> bytes:
    """Return the first certificate of a PEM file, which may be followed by its CA."""
    end = b"-----END CERTIFICATE-----\n"
    leaf, end_marker, _ = pem.partition(end)
    return leaf + end_marker


def _parse_kubeconfig_credentials(text: bytes) -> tuple[bytes, Secret] | None:
    """Return the client certificate and key of a single-user kubeconfig, or None if they cannot be decoded."""
    users = as_list(as_mapping(load_yaml(text, where="kubeconfig"), where="kubeconfig").get("users"), where="users")
    if len(users) != 1:
        return None
    user = as_mapping(as_mapping(users[0], where="users").get("user"), where="user")
    try:
        certificate, key = (
            base64.b64decode(as_str(user.get(f"client-{part}-data"), where=part), validate=True)
            for part in ("certificate", "key")
        )
    except ValueError:
        # Return None instead of raising, because the exception's context could leak the private key into a traceback.
        return None
    return certificate, Secret(key)
