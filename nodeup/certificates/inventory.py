"""List the certificates in a plan, with their paths, subjects, expiry times, users and validity. No I/O.

The caller provides the file contents. Renewal is done by the engine, which reissues any stored certificate whose file
is empty and then restarts the users of the files derived from it (see `nodeup.resources.certificate`).
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime
from enum import Enum

from agents.errors import AgentError
from agents.pki.keyset import Keyset
from nodeup.certificates.consumers import CONSUMERS
from nodeup.paths import MANIFESTS
from nodeup.resources.certificate import CERTIFICATES, BootstrapCertificates, Certificate, Kubeconfig
from nodeup.resources.container_restart import CONTAINER_RESTARTS_ID
from nodeup.resources.content import FromResource, LiteralContent
from nodeup.resources.file import File
from nodeup.resources.kinds import AnyResource
from nodeup.resources.unit import Unit


class CertificateState(Enum):
    """The validity of a certificate."""

    OK = "ok"
    DUE = "due"
    EXPIRED = "expired"
    NOT_YET_VALID = "not yet valid"
    OTHER_CA = "other CA"
    KEY_MISMATCH = "key mismatch"
    MISSING = "missing"
    UNREADABLE = "unreadable"


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateLocation:
    """A file that the plan writes a certificate to."""

    #: The certificate's name in the plan, as accepted by `nodeup certs renew`.
    name: str
    path: str
    #: Path of the private key. For a kubeconfig, this is the same as `path`. It is "" if the plan writes no key.
    key_path: str
    #: CA certificates in PEM format, one of which must have signed the certificate. It is b"" if the CA is not known on
    #: this node.
    authorities: bytes
    #: Units that are restarted when the certificate changes.
    units: tuple[str, ...]
    #: Pods that use the certificate.
    pods: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class InspectedCertificate:
    """The state and details of a certificate as found on the machine."""

    place: CertificateLocation
    state: CertificateState
    subject: str = ""
    issuer: str = ""
    not_after: datetime | None = None
    renew_at: datetime | None = None

    @property
    def is_good(self) -> bool:
        """Whether the certificate is valid and is not due for renewal."""
        return self.state is CertificateState.OK

    @property
    def document(self) -> dict[str, object]:
        """The certificate's details for machine-readable output."""
        from agents.values.timestamps import format_timestamp

        return {
            "name": self.place.name,
            "file": self.place.path,
            "subject": self.subject,
            "issuer": self.issuer,
            "notAfter": None if self.not_after is None else format_timestamp(self.not_after),
            "renewAt": None if self.renew_at is None else format_timestamp(self.renew_at),
            "usedBy": [*self.place.units, *(f"pod {pod}" for pod in self.place.pods)],
            "state": self.state.value,
        }


def find_certificate_locations(
    plan: Collection[AnyResource], keysets: Mapping[str, Keyset], unit_directory: str
) -> tuple[CertificateLocation, ...]:
    """Return every file in a plan that holds a certificate, in plan order."""
    certificates = {
        resource.id: resource for resource in plan if isinstance(resource, Certificate | BootstrapCertificates)
    }
    kubeconfigs = {resource.id: resource for resource in plan if isinstance(resource, Kubeconfig)}
    files = [resource for resource in plan if isinstance(resource, File) and isinstance(resource.content, FromResource)]
    key_files = {resource.content: resource.path for resource in files if isinstance(resource.content, FromResource)}
    locations = []
    for file in files:
        if not isinstance(file.content, FromResource):
            continue
        producer = file.content.producer
        output = file.content.output
        kubeconfig = kubeconfigs.get(producer)
        source = certificates.get(producer if kubeconfig is None else kubeconfig.certificate)
        if source is None or (kubeconfig is None and output.rsplit(".", 1)[-1] != "cert"):
            continue
        key_output = f"{output.removesuffix('cert')}key"
        name = _certificate_name(source, output if kubeconfig is None else kubeconfig.cert_output)
        locations.append(
            CertificateLocation(
                name=name,
                path=file.path,
                key_path=file.path if kubeconfig is not None else key_files.get(FromResource(producer, key_output), ""),
                authorities=_ca_certificates(source, keysets),
                units=tuple(_find_dependent_units(plan, file.path, unit_directory)),
                pods=tuple(
                    dict.fromkeys(
                        (*(user.pod for user in CONSUMERS.get(name, ())), *_find_dependent_pods(plan, file.path))
                    )
                ),
            )
        )
    return tuple(locations)


def inspect_certificate(
    place: CertificateLocation, content: bytes | None, key_content: bytes | None, *, now: datetime
) -> InspectedCertificate:
    """Determine a certificate's state from the content of its file and its key file (None if missing)."""
    from agents.pki.expiry import compute_renewal_time
    from agents.pki.keypair import load_certificate
    from nodeup.certificates.pem import extract_certificate

    if content is None:
        return InspectedCertificate(place=place, state=CertificateState.MISSING)
    try:
        pem = extract_certificate(content)
        if pem is None:
            return InspectedCertificate(place=place, state=CertificateState.UNREADABLE)
        certificate = load_certificate(pem)
        renew_at = compute_renewal_time(pem)
        state = _determine_state(place, pem, key_content, now=now, renew_at=renew_at)
    except (AgentError, ValueError):
        return InspectedCertificate(place=place, state=CertificateState.UNREADABLE)
    return InspectedCertificate(
        place=place,
        state=state,
        subject=certificate.subject.rfc4514_string(),
        issuer=certificate.issuer.rfc4514_string(),
        not_after=certificate.not_valid_after_utc,
        renew_at=renew_at,
    )


def select_renewal_resources(
    plan: Iterable[AnyResource], names: Collection[str], found: Collection[CertificateLocation]
) -> frozenset[str]:
    """Return the IDs of the resources that renewing the named certificates affects.

    These are the certificates, the kubeconfigs and files derived from them, and the steps that restart their units and
    pods.
    """
    ids = {resource.id for resource in plan if isinstance(resource, Certificate) and resource.name in names}
    ids |= {
        resource.id
        for resource in plan
        if isinstance(resource, BootstrapCertificates) and set(resource.names) & set(names)
    }
    kubeconfigs = {resource.id for resource in plan if isinstance(resource, Kubeconfig) and resource.certificate in ids}
    producers = ids | kubeconfigs
    files = {
        resource.id
        for resource in plan
        if isinstance(resource, File)
        and isinstance(resource.content, FromResource)
        and resource.content.producer in producers
    }
    restarted = {unit for place in found if place.name in names for unit in place.units}
    units = {resource.id for resource in plan if isinstance(resource, Unit) and resource.full_name in restarted}
    return frozenset(producers | files | units | {CONTAINER_RESTARTS_ID})


def stored_certificate_path(name: str) -> str:
    """Return the path at which nodeup stores a certificate that it issued. Emptying the file triggers a reissue."""
    return f"{CERTIFICATES}/{name.replace('/', '_')}.crt"


def _determine_state(
    place: CertificateLocation, pem: bytes, key_content: bytes | None, *, now: datetime, renew_at: datetime
) -> CertificateState:
    from agents.pki.expiry import get_not_after, get_not_before
    from agents.pki.keypair import is_matching_key, is_signed_by
    from nodeup.certificates.pem import extract_private_key

    key = None if key_content is None else extract_private_key(key_content)
    if place.key_path and (key is None or not is_matching_key(pem, key)):
        return CertificateState.KEY_MISMATCH
    if now >= get_not_after(pem):
        return CertificateState.EXPIRED
    if now < get_not_before(pem):
        return CertificateState.NOT_YET_VALID
    if place.authorities and not is_signed_by(pem, place.authorities):
        return CertificateState.OTHER_CA
    return CertificateState.DUE if now >= renew_at else CertificateState.OK


def _certificate_name(source: Certificate | BootstrapCertificates, output: str) -> str:
    return source.name if isinstance(source, Certificate) else output.removesuffix(".cert")


def _ca_certificates(source: Certificate | BootstrapCertificates, keysets: Mapping[str, Keyset]) -> bytes:
    if isinstance(source, BootstrapCertificates):
        return source.ca
    keyset = keysets.get(source.signer)
    pinned = [] if keyset is None else [item for item in keyset.items if item.id == source.keypair_id]
    return b"".join(item.certificate_pem for item in pinned)


def _find_dependent_units(plan: Iterable[AnyResource], path: str, unit_directory: str) -> Iterator[str]:
    for resource in plan:
        if isinstance(resource, Unit) and path in resource.list_input_paths(
            resource.definition or "", f"{unit_directory}/{resource.full_name}"
        ):
            yield resource.full_name


def _find_dependent_pods(plan: Iterable[AnyResource], path: str) -> Iterator[str]:
    """Yield the static pods whose manifest mentions the file or its parent directory."""
    parts = path.split("/")
    # Match only directories that are at least two levels deep. A pod that mounts a top-level directory such as /srv
    # does not mount it for this certificate.
    named = ["/".join(parts[:length]) for length in range(3, len(parts) + 1)]
    pattern = re.compile("|".join(rf"{re.escape(prefix)}(?![\w/.-])" for prefix in named[-2:]))
    for resource in plan:
        match resource:
            case File(path=manifest, content=LiteralContent(text)) if manifest.startswith(
                f"{MANIFESTS}/"
            ) and pattern.search(text.decode(errors="replace")):
                yield manifest.removeprefix(f"{MANIFESTS}/").removesuffix(".manifest")
            case _:
                pass
