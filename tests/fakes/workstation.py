"""An operator's home directory with a kubeconfig, and the certificates that kubeconfig tests need."""

from __future__ import annotations

import argparse
import base64
import functools
import ipaddress
import json
import ssl
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from agents.host.memory_file import create_memory_file
from agents.kube.api import KubeApi
from agents.kube.options import open_cluster_api

SERVER_NAMES = ("127.0.0.1", "0.0.0.0", "::1", "localhost", "api.demo.test", "api.internal.demo.test")  # noqa: S104
PROXY_VARIABLES = ("HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "http_proxy", "https_proxy", "no_proxy")


@dataclass(frozen=True, eq=False)
class Issued:
    certificate: x509.Certificate
    private_key: object

    @property
    def pem(self) -> bytes:
        return self.certificate.public_bytes(Encoding.PEM)

    def key(self, encoding=PrivateFormat.TraditionalOpenSSL, encryption=None) -> bytes:
        return self.private_key.private_bytes(Encoding.PEM, encoding, encryption or NoEncryption())

    def as_user(self) -> dict[str, str]:
        return {"client-certificate-data": encode(self.pem), "client-key-data": encode(self.key())}


@functools.cache
def issue(name: str, signer: Issued | None = None, *, names=(), is_ca=False, key=None, hours=24) -> Issued:
    """Issue a certificate without key identifiers, like kops 1.18. Python 3.13 rejects such a chain by default."""
    key = key or ec.generate_private_key(ec.SECP256R1())
    now = datetime.now(UTC)
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    builder = x509.CertificateBuilder(
        signer.certificate.subject if signer else subject,
        subject,
        key.public_key(),
        x509.random_serial_number(),
        now - timedelta(days=2),
        now + timedelta(hours=hours),
    ).add_extension(x509.BasicConstraints(is_ca, None), critical=True)
    if names:
        general = [x509.DNSName(n) if n[0].isalpha() else x509.IPAddress(ipaddress.ip_address(n)) for n in names]
        builder = builder.add_extension(x509.SubjectAlternativeName(general), critical=False)
    return Issued(builder.sign(signer.private_key if signer else key, SHA256()), key)


CA = issue("kubernetes-ca", is_ca=True)
OTHER_CA = issue("other-ca", is_ca=True)
SERVING = issue("kubernetes-master", CA, names=SERVER_NAMES)
ADMIN = issue("admin", CA)


def build_server_context(serving: Issued = SERVING, *chain: Issued) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.verify_mode = ssl.CERT_OPTIONAL
    context.load_verify_locations(cadata=CA.pem.decode())
    with create_memory_file(b"".join(link.pem for link in (serving, *chain)) + serving.key()) as path:
        context.load_cert_chain(path)
    return context


def encode(content: bytes) -> str:
    return base64.b64encode(content).decode()


def build_kubeconfig(cluster: dict, user: dict | None, name: str = "demo") -> dict:
    """Return a kubeconfig that trusts `CA`. A cluster setting with the value None is left out."""
    cluster = {"certificate-authority-data": encode(CA.pem), **cluster}
    return {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": name,
        "contexts": [{"name": name, "context": {"cluster": name, "user": name}}],
        "clusters": [{"name": name, "cluster": {key: value for key, value in cluster.items() if value is not None}}],
        "users": [{"name": name, "user": user}],
    }


def write_file(path: Path, content: bytes | str | dict) -> None:
    """Write a file, which is executable if it is a script."""
    text = json.dumps(content) if isinstance(content, dict) else content
    data = text.encode() if isinstance(text, str) else text
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(data)
    path.chmod(0o700 if data.startswith(b"#!") else 0o600)


def open_api(kubeconfig: Path | None = None, context: str | None = None) -> KubeApi:
    return open_cluster_api(argparse.Namespace(kubeconfig=kubeconfig and str(kubeconfig), context=context))
