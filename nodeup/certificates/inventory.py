"""List the certificates that nodeup manages, and the pods that use each. No I/O.

The caller provides the file contents. Renewal is done by the engine, which reissues any stored certificate whose file
is empty and then restarts the users of the files derived from it (see `nodeup.resources.certificate`).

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

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime
from enum import Enum
from types import MappingProxyType

from agents.errors import AgentError
from agents.pki.keyset import Keyset
from nodeup.paths import MANIFESTS
from nodeup.resources.certificate import CERTIFICATES, BootstrapCertificates, Certificate, Kubeconfig
from nodeup.resources.container_restart import CONTAINER_RESTARTS_ID, ReadOnceContainer
from nodeup.resources.content import FromResource, LiteralContent
from nodeup.resources.file import File
from nodeup.resources.kinds import AnyResource
from nodeup.resources.unit import Unit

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
    files = [
        (resource, resource.content)
        for resource in plan
        if isinstance(resource, File) and isinstance(resource.content, FromResource)
    ]
    key_files = {content: file.path for file, content in files}
    locations = []
    for file, content in files:
        producer = content.producer
        output = content.output
        kubeconfig = kubeconfigs.get(producer)
        source = certificates.get(producer if kubeconfig is None else kubeconfig.certificate)
        if source is None or (kubeconfig is None and output.rsplit(".", 1)[-1] != "cert"):
            continue
        key_output = f"{output.removesuffix('cert')}key"
        name = _certificate_name(source, output if kubeconfig is None else kubeconfig.cert_output)
        pods = (*(user.pod for user in CONSUMERS.get(name, ())), *_find_dependent_pods(plan, file.path))
        locations.append(
            CertificateLocation(
                name=name,
                path=file.path,
                key_path=file.path if kubeconfig is not None else key_files.get(FromResource(producer, key_output), ""),
                authorities=_ca_certificates(source, keysets),
                units=tuple(_find_dependent_units(plan, file.path, unit_directory)),
                pods=tuple(dict.fromkeys(pods)),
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
    except AgentError, ValueError:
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
        if isinstance(resource, File) and isinstance(resource.content, LiteralContent):
            is_manifest = resource.path.startswith(f"{MANIFESTS}/")
            if is_manifest and pattern.search(resource.content.content.decode(errors="replace")):
                yield resource.path.removeprefix(f"{MANIFESTS}/").removesuffix(".manifest")
