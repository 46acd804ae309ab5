"""A worker's saved bootstrap state, which is its keys, its certificates and a copy of its configuration.

Only root can read these files:

    config/node-config.json      the configuration and its secrets, in one file so that it is written atomically
                                 (nodes that read the state store also save manifests and keyset certificates)
    bootstrap/<name>.key         generated once, before the first request, and reused across retries and restarts
    bootstrap/<name>.crt         the certificate that kops-controller issued for that key
    bootstrap/request.json       the last request
    bootstrap/warm-pool          exists while the certificates are the ones that were issued in an AWS warm pool

Everything is verified before it is used. The copy is checked against the hash in user data and against its own digest.
A certificate is checked against its key, the cluster's CA, the current time and this node's name.
"""

from __future__ import annotations

import base64
import hashlib
import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING

from agents.codec.documents import parse_json
from agents.errors import AgentError, NotFoundError, VerificationError, none_on_error
from agents.host.protocol import Host
from agents.secret import Secret
from agents.values.timestamps import format_timestamp
from nodeup.bootstrap.messages import NodeConfig
from nodeup.paths import STATE_DIRECTORY
from nodeup.spec.boot import BootConfig

if TYPE_CHECKING:
    from cryptography.x509 import Certificate

CONFIG_COPY = f"{STATE_DIRECTORY}/config/node-config.json"
BOOTSTRAP_DIRECTORY = f"{STATE_DIRECTORY}/bootstrap"
REQUEST_FILE = f"{BOOTSTRAP_DIRECTORY}/request.json"
WARM_POOL_MARKER = f"{BOOTSTRAP_DIRECTORY}/warm-pool"

#: The common name (CN) that kops-controller puts in each certificate. "{node}" stands for the node's name. The CN of a
#: certificate that is not listed here is not checked.
_COMMON_NAMES = {
    "kubelet": "system:node:{node}",
    "kubelet-server": "{node}",
    "kube-proxy": "system:kube-proxy",
    "kube-router": "system:kube-router",
    "etcd-client-cilium": "cilium",
}
#: Certificates signed by a CA other than the cluster's main CA. A worker does not have that CA's certificate and cannot
#: check the signature.
_OTHER_SIGNERS = frozenset({"etcd-client-cilium"})
#: The cluster CA's entry in KeypairIDs, as kops writes it.
_SIGNER_ID = re.compile(rb'(?m)^  kubernetes-ca: "(\d+)"$')


@dataclass(frozen=True, slots=True, kw_only=True)
class RequiredCertificates:
    """The certificates that a node without CA keys must request from kops-controller."""

    #: Certificate names, sorted.
    names: tuple[str, ...]
    #: (signer, keypair id) pairs, sorted.
    keypair_ids: tuple[tuple[str, str], ...]
    #: The node name that the certificates must be issued to, or "" if it is unknown.
    node_name: str
    #: The cluster's CA bundle, in PEM format.
    ca: bytes
    #: kops-controller's URL by DNS name, used if the boot configuration lists no servers.
    base_url: str


# --- Saved configuration


def compute_config_hash(content: bytes) -> str:
    """Return a configuration's hash in the format that user data has, which is SHA-256 in base64."""
    return base64.b64encode(hashlib.sha256(content).digest()).decode()


def matches_user_data(content: bytes, boot: BootConfig) -> bool:
    """Return whether a configuration has the hash in user data, or differs only in which trusted CA signs.

    Without that exception, a worker that is launched just before the promotion of a CA could never join.
    """
    if boot.config_hash in {"", compute_config_hash(content)}:
        return True
    if boot.config_server is None or (signer := _SIGNER_ID.search(content)) is None:
        return False
    from agents.pki.keypair import load_certificates

    bundle = boot.config_server.ca_certificates.encode()
    # The ID of a key that kops generated is the serial number of its certificate.
    trusted = [
        b"%d" % ca.serial_number for ca in none_on_error(VerificationError, lambda: load_certificates(bundle)) or ()
    ]
    variants = (content[: signer.start(1)] + other + content[signer.end(1) :] for other in trusted)
    return signer[1] in trusted and boot.config_hash in map(compute_config_hash, variants)


def save_config_copy(host: Host, boot: BootConfig, config: NodeConfig, *, now: datetime) -> None:
    """Save a verified configuration for later runs."""
    copy = {
        "cluster": boot.cluster_name,
        "instanceGroup": boot.instance_group,
        "fetched": format_timestamp(now),
        "nodeupConfig": config.content.decode(errors="surrogateescape"),
        "nodeSecrets": _encode_blobs({name: secret.reveal() for name, secret in config.secrets.items()}),
        "manifests": _encode_blobs(config.manifests),
        "publicKeysets": _encode_blobs(config.public_keysets),
    }
    host.make_directory(CONFIG_COPY.rpartition("/")[0], mode=0o700)
    host.write(CONFIG_COPY, json.dumps({"copy": copy, "sha256": _digest(copy)}, indent=1).encode() + b"\n", mode=0o600)


def read_config_copy(host: Host, boot: BootConfig) -> NodeConfig:
    """Return the saved configuration.

    Raises:
        NotFoundError: If no configuration has been saved.
        VerificationError: If the copy is corrupt, belongs to another cluster or instance group, or does not match user
            data.
    """
    try:
        text = host.read(CONFIG_COPY)
    except NotFoundError as error:
        raise NotFoundError(
            "this machine has no saved copy of its configuration from kops-controller yet", code="bootstrap-no-copy"
        ) from error
    copy = _parse_and_verify_copy(text)
    if (copy["cluster"], copy["instanceGroup"]) != (boot.cluster_name, boot.instance_group):
        raise VerificationError(
            f"{CONFIG_COPY} belongs to instance group {copy['instanceGroup']} in cluster {copy['cluster']}",
            code="bootstrap-copy",
        )
    content = str(copy["nodeupConfig"]).encode(errors="surrogateescape")
    if not matches_user_data(content, boot):
        raise VerificationError(
            f"{CONFIG_COPY} does not match the instance's user data, which expects hash {boot.config_hash}",
            code="bootstrap-copy",
        )
    return NodeConfig(
        content=content,
        secrets={name: Secret(value) for name, value in _decode_blobs(copy["nodeSecrets"]).items()},
        manifests=_decode_blobs(copy.get("manifests")),
        public_keysets=_decode_blobs(copy.get("publicKeysets")),
    )


def try_read_config_copy(host: Host, boot: BootConfig) -> NodeConfig | None:
    """Return the saved configuration, or None if it is missing, unreadable, corrupt or does not match user data."""
    return none_on_error(AgentError, lambda: read_config_copy(host, boot))


def _encode_blobs(blobs: Mapping[str, bytes]) -> dict[str, str]:
    return {name: base64.b64encode(content).decode() for name, content in sorted(blobs.items())}


def _decode_blobs(field: object) -> dict[str, bytes]:
    return {str(name): base64.b64decode(str(text)) for name, text in field.items()} if isinstance(field, dict) else {}


def _parse_and_verify_copy(text: bytes) -> Mapping[str, object]:
    """Parse the saved copy and return its fields after verifying its digest."""
    try:
        document = parse_json(text)
        copy, digest = document["copy"], document["sha256"]
        if digest == _digest(copy):
            return dict(copy)
    except (ValueError, KeyError, TypeError) as error:
        raise VerificationError(f"{CONFIG_COPY} is corrupt", code="bootstrap-copy") from error
    raise VerificationError(f"{CONFIG_COPY} is corrupt: digest mismatch", code="bootstrap-copy")


def _digest(copy: object) -> str:
    return hashlib.sha256(json.dumps(copy, sort_keys=True).encode()).hexdigest()


# --- Keys and certificates


def key_path(name: str) -> str:
    """Return the path of a certificate's private key."""
    return f"{BOOTSTRAP_DIRECTORY}/{name}.key"


def certificate_path(name: str) -> str:
    """Return the path of a saved certificate."""
    return f"{BOOTSTRAP_DIRECTORY}/{name}.crt"


def ensure_key_pairs(host: Host, names: Iterable[str]) -> dict[str, bytes]:
    """Return the public key (SPKI PEM) for each name, generating private keys that are missing or corrupt.

    A new private key is written to disk before its public key is returned.
    """
    from agents.pki.keypair import export_public_key_pem
    from nodeup.bootstrap.spare_keys import take_rsa_key

    host.make_directory(BOOTSTRAP_DIRECTORY, mode=0o700)
    public_keys = {}
    for name in names:
        try:
            public_keys[name] = export_public_key_pem(Secret(host.read(key_path(name))))
        except NotFoundError, VerificationError:
            key = take_rsa_key()
            host.write(key_path(name), key.reveal(), mode=0o600)
            public_keys[name] = export_public_key_pem(key)
    return public_keys


def delete_keys_and_certificates(host: Host, names: Iterable[str]) -> None:
    """Delete keys and certificates that belong to another machine, whose disk was cloned to create this one."""
    for name in names:
        host.remove(key_path(name))
        host.remove(certificate_path(name))


def write_keys(host: Host, keys: Mapping[str, Secret]) -> None:
    """Save private keys that upstream's nodeup generated, so that they are reused after migrating from upstream."""
    host.make_directory(BOOTSTRAP_DIRECTORY, mode=0o700)
    for name, key in sorted(keys.items()):
        host.write(key_path(name), key.reveal(), mode=0o600)


def write_certificates(host: Host, certificates: Mapping[str, bytes]) -> None:
    """Save the certificates that kops-controller issued."""
    host.make_directory(BOOTSTRAP_DIRECTORY, mode=0o700)
    for name, pem in sorted(certificates.items()):
        host.write(certificate_path(name), pem, mode=0o600)


def read_certificates(host: Host, names: Iterable[str]) -> dict[str, tuple[bytes, Secret]]:
    """Return the saved certificates that exist, each with its private key. They are not validated."""
    certificates = {}
    for name in names:
        try:
            certificates[name] = (host.read(certificate_path(name)), Secret(host.read(key_path(name))))
        except NotFoundError:
            continue
    return certificates


def write_request(host: Host, wanted: RequiredCertificates) -> None:
    """Save the list of required certificates, so that a later run can request them before it has built its plan."""
    document = {
        "names": list(wanted.names),
        "keypairIDs": dict(wanted.keypair_ids),
        "nodeName": wanted.node_name,
        "ca": wanted.ca.decode(),
        "baseURL": wanted.base_url,
    }
    host.make_directory(BOOTSTRAP_DIRECTORY, mode=0o700)
    host.write(REQUEST_FILE, json.dumps(document, indent=1).encode() + b"\n", mode=0o600)


def read_request(host: Host) -> RequiredCertificates | None:
    """Return the certificate request that an earlier run saved, or None if it is missing or cannot be parsed."""
    try:
        document = parse_json(host.read(REQUEST_FILE))
        return RequiredCertificates(
            names=tuple(str(name) for name in document["names"]),
            keypair_ids=tuple(sorted((str(name), str(value)) for name, value in document["keypairIDs"].items())),
            node_name=str(document["nodeName"]),
            ca=str(document["ca"]).encode(),
            base_url=str(document["baseURL"]),
        )
    except NotFoundError, ValueError, KeyError, TypeError, AttributeError:
        return None


# --- Certificate validation


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateValidation:
    """The result of validating the saved certificates."""

    #: The problem with each unusable certificate, keyed by name. Empty if all certificates are valid.
    defects: Mapping[str, str]
    #: Whether any certificate is in the last third of its lifetime and should be renewed.
    is_aging: bool = False
    #: Whether any certificate was issued to another machine.
    is_foreign: bool = False

    @property
    def summary(self) -> str:
        """All defects in one line, or "" if there are none."""
        return "; ".join(f"{name}: {problem}" for name, problem in sorted(self.defects.items()))


def validate_certificates(
    wanted: RequiredCertificates, found: Mapping[str, tuple[bytes, Secret]], *, now: datetime
) -> CertificateValidation:
    """Validate the saved certificates. A certificate that is due for renewal but has not expired counts as usable."""
    from agents.pki.keypair import load_certificate

    defects = {}
    foreign = False
    aging = False
    for name in wanted.names:
        if name not in found:
            defects[name] = "the certificate is missing"
            continue
        pem, key = found[name]
        try:
            certificate = load_certificate(pem)
        except VerificationError as error:
            defects[name] = f"the certificate cannot be parsed: {error}"
            continue
        name_problem = _check_common_name(name, certificate, wanted.node_name)
        reason = name_problem or _find_defect(name, certificate, pem, key, wanted.ca, now)
        foreign = foreign or bool(name_problem)
        if reason:
            defects[name] = reason
        lifetime = certificate.not_valid_after_utc - certificate.not_valid_before_utc
        aging = aging or now >= certificate.not_valid_after_utc - lifetime / 3
    return CertificateValidation(defects=defects, is_aging=aging, is_foreign=foreign)


def _check_common_name(name: str, certificate: Certificate, node_name: str) -> str:
    from agents.pki.keypair import get_common_name

    pattern = _COMMON_NAMES.get(name, "")
    if not node_name or not pattern:
        return ""
    actual = get_common_name(certificate)
    expected = pattern.format(node=node_name)
    return "" if actual == expected else f"the certificate was issued to {actual}, but this node is {expected}"


def _find_defect(name: str, certificate: Certificate, pem: bytes, key: Secret, ca: bytes, now: datetime) -> str:
    """Return the reason that a certificate is unusable, or "" if it is valid."""
    from agents.pki.keypair import is_matching_key, is_signed_by

    if now >= certificate.not_valid_after_utc:
        return f"the certificate expired at {format_timestamp(certificate.not_valid_after_utc)}"
    if now < certificate.not_valid_before_utc:
        return (
            f"the certificate is not valid before {format_timestamp(certificate.not_valid_before_utc)}; "
            "check this machine's clock"
        )
    try:
        if not is_matching_key(pem, key):
            return "the certificate does not match its private key"
    except VerificationError as error:
        return f"the certificate's private key cannot be parsed: {error}"
    if name not in _OTHER_SIGNERS and not is_signed_by(pem, ca):
        return "the certificate is not signed by any of the cluster's CAs"
    return ""
