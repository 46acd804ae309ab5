"""Find out which key has signed a service account token, and for how long pods keep their tokens. No I/O."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Iterator
from datetime import datetime, timedelta

from agents.codec.documents import parse_json
from agents.kube.api import Document
from agents.kube.pods import has_finished
from agents.pki.keypair import export_certificate_key_der
from agents.pki.keyset import Keyset, KeysetItem

#: The kubelet replaces a token at 80% of its lifetime, or after a day.
#: Source: kubernetes pkg/kubelet/token/token_manager.go, requiresRefresh.
_REFRESH_FRACTION = 0.8
_MAX_TOKEN_AGE = timedelta(hours=24)
_DEFAULT_LIFETIME_SECONDS = 3600
#: The time for the kubelet to write a token, and for the pod to read it. A default token thus takes an hour in total.
_RELOAD_TIME = timedelta(minutes=12)


def compute_key_id(item: KeysetItem) -> str:
    """Return the ID by which tokens and a JWKS refer to a key. Source: kops pkg/model/issuerdiscovery.go."""
    digest = hashlib.sha256(export_certificate_key_der(item.certificate_pem)).digest()
    return base64.urlsafe_b64encode(digest).decode().rstrip("=")


def read_key_id(token: bytes) -> str:
    """Return the ID of the key that signed a token, or "" if the token has none, as in old Kubernetes versions."""
    try:
        return str(parse_json(base64.urlsafe_b64decode(token.partition(b".")[0] + b"=="))["kid"])
    except ValueError, LookupError, TypeError:
        return ""


def find_jwks_problems(jwks: bytes, keyset: Keyset) -> Iterator[str]:
    """Yield how a JSON Web Key Set differs from a keyset. Keys from other sources are ignored."""
    try:
        listed = {key.get("kid") for key in parse_json(jwks)["keys"] or ()}
    except ValueError, LookupError, TypeError, AttributeError:
        yield "is not a valid JWKS"
        return
    items = [item for item in keyset.items if item.certificate_pem]
    trusted = {compute_key_id(item) for item in items if item.distrusted_at is None}
    for item in items:
        if ((key_id := compute_key_id(item)) in trusted) != (key_id in listed):
            yield f"{'does not list' if key_id in trusted else 'still lists'} key {item.id}"


def list_volume_sources(pod: Document) -> list[Document]:
    """Return a pod's volumes, with each projected volume replaced by its sources."""
    volumes = pod["spec"].get("volumes") or ()
    return [source for volume in volumes for source in (volume.get("projected") or {}).get("sources") or (volume,)]


def compute_token_deadline(pod: Document, signer_since: datetime) -> datetime | None:
    """Return until when a pod may use a token that was signed before `signer_since`, or None if it has none."""
    started = pod["status"].get("startTime")
    if not started or has_finished(pod) or datetime.fromisoformat(started) > signer_since:
        return None
    lifetimes = [
        timedelta(seconds=source["serviceAccountToken"].get("expirationSeconds", _DEFAULT_LIFETIME_SECONDS))
        for source in list_volume_sources(pod)
        if "serviceAccountToken" in source
    ]
    return signer_since + min(max(lifetimes) * _REFRESH_FRACTION, _MAX_TOKEN_AGE) + _RELOAD_TIME if lifetimes else None
