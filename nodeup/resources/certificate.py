"""Resources for certificates, issued either locally or by kops-controller, and for kubeconfigs built from them."""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import timedelta
from enum import Enum
from typing import TYPE_CHECKING

from agents.codec.documents import encode_base64
from agents.errors import ConflictError, NotFoundError, VerificationError, none_on_error
from agents.host.protocol import Host
from agents.secret import Secret
from nodeup.bootstrap.spare_keys import take_rsa_key
from nodeup.paths import STATE_DIRECTORY
from nodeup.resources.context import RunContext

if TYPE_CHECKING:
    from agents.pki.issue import CertificateRequest
    from nodeup.bootstrap.state import RequiredCertificates

#: The directory where issued certificates are stored for reuse by later runs. Upstream reissues all fifteen at every
#: boot.
CERTIFICATES = f"{STATE_DIRECTORY}/certificates"
#: Base certificate validity, the same as upstream's. Each node adds up to a month, so that the certificates of nodes
#: created together do not expire together.
VALIDITY = timedelta(days=455)
#: A certificate is renewed in the last third of its validity, so that it does not expire even on a node that reboots
#: only once a year.
RENEW_BEFORE = VALIDITY / 3


#: The status text (in the `defect` field) for valid certificates that upstream nodeup installed and that this nodeup
#: has not stored yet. Such certificates are reused instead of reissued.
ADOPTED_FROM_UPSTREAM = "adopting the valid certificates that upstream nodeup installed"
#: The status text for valid certificates that must be replaced because the instance has left its warm pool.
_ISSUED_IN_WARM_POOL = "the certificates were issued while the instance was in a warm pool"


class CertificateType(Enum):
    """The permitted usage of a certificate. The values are spelled as in upstream."""

    CA = "ca"
    CLIENT = "client"
    SERVER = "server"
    CLIENT_SERVER = "clientServer"


@dataclass(frozen=True, slots=True, kw_only=True)
class Certificate:
    """A locally issued certificate, which is reused while it matches this request and reissued otherwise.

    The outputs are "cert", "key" and "ca", all in PEM. "cert" is the leaf, followed by a blank line and the CA if
    `include_root` is set. "key" is PKCS#1 for an RSA key and SEC1 for an EC key.
    """

    name: str
    #: The name of the signing keyset and the id of its signing key. The id comes from the node's configuration and need
    #: not be the keyset's primary key.
    signer: str
    keypair_id: str
    type: CertificateType
    common_name: str
    organization: tuple[str, ...] = ()
    #: DNS names and IP addresses, in the order of the specification.
    alternate_names: tuple[str, ...] = ()
    include_root: bool = False
    #: If True, a newly generated key is P-256 instead of RSA. An existing key is accepted regardless of its type.
    has_ec_key: bool = False
    #: The validity of a newly issued certificate, or None for upstream's default. Only certificate renewal sets this
    #: field.
    valid_for: timedelta | None = None
    #: The reason why the stored certificate no longer matches the request. Only `read` sets this field, and it is empty
    #: in a plan.
    defect: str = ""

    @property
    def id(self) -> str:
        """The unique id of the resource."""
        return f"certificate:{self.name}"

    def read(self, host: Host, context: RunContext) -> Certificate | None:
        """Return the actual state, with `defect` set if the stored certificate is unusable, or None if there is none.

        If the certificate is valid, its outputs are made available to dependent resources.
        """
        from agents.pki.expiry import find_reason_to_reissue

        stored = none_on_error(NotFoundError, lambda: self._read_key_pair(host))
        # Upstream nodeup stores certificates only in the files that components read them from.
        existing = context.certificate_in_place(self.id, "cert", "key") if stored is None else stored
        if existing is None:
            return None
        leaf, key = existing
        signer = context.signer(self.signer, self.keypair_id)
        margin = _compute_renewal_margin(leaf)
        reason = find_reason_to_reissue(
            leaf, key, self._build_request(), signer=signer, now=context.now(), renew_before=margin
        )
        if reason is not None:
            return None if stored is None else replace(self, defect=reason)
        context.keep_outputs(self.id, self._build_outputs(leaf, key, signer.certificate_pem))
        return self if stored is not None else replace(self, defect=ADOPTED_FROM_UPSTREAM)

    def apply(self, host: Host, context: RunContext, actual: Certificate | None) -> None:
        """Issue the certificate, or reuse the one that upstream nodeup installed.

        A new key is generated, unless a renewal kept the key and emptied the certificate file. If nodeup crashes
        between writing the key and writing the certificate, the two do not match, and the next run regenerates both.
        """
        from agents.pki.expiry import compute_validity_period
        from agents.pki.issue import issue_certificate
        from agents.pki.keypair import generate_ec_key

        signer = context.signer(self.signer, self.keypair_id)
        if (
            actual is not None
            and actual.defect == ADOPTED_FROM_UPSTREAM
            and (existing := context.certificate_in_place(self.id, "cert", "key")) is not None
        ):
            self._store_key_pair(host, *existing)
            context.keep_outputs(self.id, self._build_outputs(*existing, signer.certificate_pem))
            return
        if not signer.key:
            raise NotFoundError(
                f"cannot sign {self.name}: key {self.keypair_id} of keyset {self.signer} has no private key"
            )
        key = self._read_reusable_key(host) or (generate_ec_key() if self.has_ec_key else take_rsa_key())
        valid_from, valid_until = compute_validity_period(
            self.valid_for or compute_node_validity(context.addresses), context.now()
        )
        leaf = issue_certificate(
            self._build_request(), signer=signer, key=key, not_before=valid_from, not_after=valid_until
        )
        self._store_key_pair(host, leaf, key)
        context.keep_outputs(self.id, self._build_outputs(leaf, key, signer.certificate_pem))

    def _read_reusable_key(self, host: Host) -> Secret | None:
        """Return the stored key if it is valid and the certificate file is empty, and None otherwise."""
        from agents.pki.keypair import load_private_key

        try:
            if host.read(self._storage_path("crt")):
                return None
            key = Secret(host.read(self._storage_path("key")))
            load_private_key(key)
        except NotFoundError, VerificationError:
            return None
        return key

    def _read_key_pair(self, host: Host) -> tuple[bytes, Secret]:
        return host.read(self._storage_path("crt")), Secret(host.read(self._storage_path("key")))

    def _store_key_pair(self, host: Host, leaf: bytes, key: Secret) -> None:
        host.make_directory(CERTIFICATES, mode=0o700)
        host.write(self._storage_path("key"), key.reveal(), mode=0o600)
        host.write(self._storage_path("crt"), leaf, mode=0o600)

    def _storage_path(self, suffix: str) -> str:
        return f"{CERTIFICATES}/{self.name.replace('/', '_')}.{suffix}"

    def _build_request(self) -> CertificateRequest:
        from agents.pki.issue import CertificateRequest, CertificateUsage

        return CertificateRequest(
            common_name=self.common_name,
            organization=self.organization,
            alternate_names=self.alternate_names,
            usage=CertificateUsage(self.type.value),
        )

    def _build_outputs(self, leaf: bytes, key: Secret, ca: bytes) -> dict[str, bytes]:
        cert = leaf.rstrip(b"\n") + b"\n\n" + ca if self.include_root else leaf
        return {"cert": cert, "key": key.reveal(), "ca": ca}


@dataclass(frozen=True, slots=True, kw_only=True)
class Kubeconfig:
    """A kubeconfig built from a certificate. Its only output is "config"."""

    name: str
    #: The id of the Certificate or BootstrapCertificates resource, and the names of its certificate and key outputs.
    certificate: str
    cert_output: str
    key_output: str
    #: The cluster's CA bundle in PEM. If None, the certificate's "ca" output is used.
    ca: bytes | None
    server_url: str

    @property
    def id(self) -> str:
        """The unique id of the resource."""
        return f"kubeconfig:{self.name}"

    def read(self, host: Host, context: RunContext) -> Kubeconfig | None:
        """Render the kubeconfig in memory and return it, or return None if its certificate is not available yet."""
        try:
            self.apply(host, context, None)
        except NotFoundError:
            return None
        return self

    def apply(self, host: Host, context: RunContext, actual: Kubeconfig | None) -> None:
        """Render the kubeconfig and publish it as the "config" output."""
        context.keep_outputs(self.id, {"config": self._render(context).encode()})

    def _render(self, context: RunContext) -> str:
        """Return the kubeconfig with sorted keys, byte for byte as upstream writes it."""
        ca = context.output(self.certificate, "ca") if self.ca is None else self.ca
        cert = context.output(self.certificate, self.cert_output)
        key = context.output(self.certificate, self.key_output)
        lines = (
            "apiVersion: v1",
            "clusters:",
            "- cluster:",
            f"    certificate-authority-data: {encode_base64(ca)}",
            f"    server: {self.server_url}",
            "  name: local",
            "contexts:",
            "- context:",
            "    cluster: local",
            f"    user: {self.name}",
            "  name: service-account-context",
            "current-context: service-account-context",
            "kind: Config",
            "users:",
            f"- name: {self.name}",
            "  user:",
            f"    client-certificate-data: {encode_base64(cert)}",
            f"    client-key-data: {encode_base64(key)}",
        )
        return "\n".join(lines) + "\n"


@dataclass(frozen=True, slots=True, kw_only=True)
class BootstrapCertificates:
    """The certificates that a node without CA keys requests from kops-controller.

    The outputs are "<name>.cert" and "<name>.key" for each name.

    The control plane renews a kubelet's first certificate only if the Node was registered soon after the certificate
    was issued (see `protokube.renewal.requests`). An instance can wait in a warm pool for weeks, so it requests new
    certificates when it leaves the pool, before kubelet starts.
    """

    #: Sorted certificate names ("kubelet", "kubelet-server", "kube-proxy").
    names: tuple[str, ...]
    #: (signer, keypair id) pairs, sorted.
    keypair_ids: tuple[tuple[str, str], ...]
    #: The cloud whose identity document authenticates the request.
    authenticator: str
    base_url: str
    ca: bytes
    cluster_name: str
    use_challenge_callback: bool
    #: The node that the certificates must be issued for. If empty, kops-controller decides.
    node_name: str = ""
    #: Whether the instance is in an AWS warm pool.
    in_warm_pool: bool = False
    #: The reason why the stored certificates are unusable. Only `read` sets this field, and it is empty in a plan.
    defect: str = ""

    @property
    def id(self) -> str:
        """The unique id of the resource."""
        return "bootstrap:client"

    def read(self, host: Host, context: RunContext) -> BootstrapCertificates | None:
        """Return the actual state, with `defect` set if a stored certificate is unusable, or None if there are none.

        If all certificates are valid, their outputs are made available to dependent resources.
        """
        from nodeup.bootstrap.state import WARM_POOL_MARKER, read_certificates, validate_certificates

        existing = read_certificates(host, self.names)
        if self.names and not existing:
            return self._read_adoptable(context)
        if defect := validate_certificates(self._build_request(), existing, now=context.now()).summary:
            return replace(self, defect=defect)
        if not self.in_warm_pool and host.stat(WARM_POOL_MARKER) is not None:
            return replace(self, defect=_ISSUED_IN_WARM_POOL)
        for name, (certificate, key) in existing.items():
            context.keep_outputs(self.id, {f"{name}.cert": certificate, f"{name}.key": key.reveal()})
        return self

    def apply(self, host: Host, context: RunContext, actual: BootstrapCertificates | None) -> None:
        """Request the certificates from kops-controller, or adopt the ones that upstream nodeup installed.

        Existing keys are reused, so a crash partway through costs only one more request.
        """
        from nodeup.bootstrap.state import write_certificates, write_keys, write_request

        if actual is None or actual.defect != ADOPTED_FROM_UPSTREAM:
            self._request(host, context, has_valid=actual is not None and actual.defect == _ISSUED_IN_WARM_POOL)
            return
        existing = self._find_installed_pairs(context)
        write_request(host, self._build_request())
        write_keys(host, {name: key for name, (_, key) in existing.items()})
        write_certificates(host, {name: certificate for name, (certificate, _) in existing.items()})

    def _request(self, host: Host, context: RunContext, *, has_valid: bool) -> None:
        """Request the certificates, and record whether they were issued in a warm pool.

        The marker is written before the request and removed after it, so that a crash causes at most one extra request.
        """
        from nodeup.bootstrap.state import BOOTSTRAP_DIRECTORY, WARM_POOL_MARKER

        if self.in_warm_pool:
            host.make_directory(BOOTSTRAP_DIRECTORY, mode=0o700)
            host.write(WARM_POOL_MARKER, b"", mode=0o600)
        try:
            context.obtain_certificates(self._build_request())
        except ConflictError:
            # kops-controller refuses a Node that is already Ready, which can keep running with its valid certificates.
            if not has_valid:
                raise
        if not self.in_warm_pool:
            host.remove(WARM_POOL_MARKER)

    def _read_adoptable(self, context: RunContext) -> BootstrapCertificates | None:
        """Return a copy of this resource that reuses the certificates that upstream nodeup installed.

        Return None unless all of the certificates are installed and valid.
        """
        from nodeup.bootstrap.state import validate_certificates

        existing = self._find_installed_pairs(context)
        if validate_certificates(self._build_request(), existing, now=context.now()).defects:
            return None
        for name, (certificate, key) in existing.items():
            context.keep_outputs(self.id, {f"{name}.cert": certificate, f"{name}.key": key.reveal()})
        return replace(self, defect=ADOPTED_FROM_UPSTREAM)

    def _find_installed_pairs(self, context: RunContext) -> dict[str, tuple[bytes, Secret]]:
        pairs = {name: context.certificate_in_place(self.id, f"{name}.cert", f"{name}.key") for name in self.names}
        return {name: pair for name, pair in pairs.items() if pair is not None}

    def _build_request(self) -> RequiredCertificates:
        from nodeup.bootstrap.state import RequiredCertificates

        return RequiredCertificates(
            names=self.names, keypair_ids=self.keypair_ids, node_name=self.node_name, ca=self.ca, base_url=self.base_url
        )


def _compute_renewal_margin(leaf: bytes) -> timedelta:
    """Return how long before expiry to renew, which is `RENEW_BEFORE` or a third of the validity if that is less."""
    from agents.pki.expiry import get_not_after, get_not_before

    try:
        return min(RENEW_BEFORE, (get_not_after(leaf) - get_not_before(leaf)) / 3)
    except VerificationError:
        return RENEW_BEFORE


def compute_node_validity(address_texts: tuple[str, ...]) -> timedelta:
    """Return the validity of certificates issued on a node with these addresses (such as "10.0.0.5/24").

    It is 455 days plus up to 719 hours, and is the same for all certificates of a node. Source: upstream's IssueCert,
    which uses the 32-bit FNV-1 hash of the sorted addresses.
    """
    digest = 0x811C9DC5
    for byte in "".join(sorted(address_texts)).encode():
        digest = (digest * 0x01000193) & 0xFFFFFFFF ^ byte
    return VALIDITY + timedelta(hours=digest % 720)
