"""Verify node tokens as kops-controller does.

This follows kops' verification code, not this project's code that creates the tokens. Tables of IAM keys, servers and
addresses take the place of the clouds.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import urllib.parse
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import load_pem_public_key

SKEW = timedelta(seconds=300)
STS_BODY = "Action=GetCallerIdentity&Version=2011-06-15"


#: STS accepts a presigned URL until its stated expiry, but never for longer than this.
LONGEST_PRESIGNED = timedelta(minutes=15)


class InvalidTokenError(Exception):
    """The token failed verification. The message goes only to the server's log."""


class NodeAlreadyRegisteredError(Exception):
    """A Node with this server's name already exists, whether Ready or not. Only OpenStack checks this."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Identity:
    """The verified identity of a node."""

    node_name: str
    alternate_names: tuple[str, ...] = ()
    #: Taken from the cloud's tags or the Host object. Empty if the test has only one instance group.
    instance_group: str = ""
    #: The port for the callback to the node's cloud address. None for clouds that need no callback.
    callback_port: int | None = None
    callback_address: str = "127.0.0.1"
    #: The allowed source addresses of the node's requests. Empty if the cloud does not check them.
    addresses: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class IamKey:
    """The access key of an instance role, as stored by AWS."""

    secret: str
    session_token: str
    instance_id: str
    role: str = "nodes.c.example.com"
    account: str = "123456789012"
    instance_group: str = ""
    #: The private names and addresses that DescribeInstances returns.
    names: tuple[str, ...] = ("10.0.0.7",)


@dataclass(slots=True, kw_only=True)
class Inventory:
    """The fake clouds' records of keys, machines and servers."""

    now: Callable[[], datetime]
    region: str = "eu-west-1"
    account: str = "123456789012"
    #: The IAM roles that workers may have.
    node_roles: frozenset[str] = frozenset({"nodes.c.example.com"})
    iam: dict[str, IamKey] = field(default_factory=dict)
    #: Public keys (PEM) of enrolled machines by hostname.
    machines: dict[str, bytes] = field(default_factory=dict)
    #: Attestation keys by instance name.
    shielded: dict[str, rsa.RSAPublicKey] = field(default_factory=dict)
    #: Instance groups of enrolled machines, and of shielded instances, by name.
    instance_groups: dict[str, str] = field(default_factory=dict)
    #: Servers by token scheme and id.
    servers: dict[tuple[str, str], Identity] = field(default_factory=dict)
    #: Names of existing Nodes, whether Ready or not. Only the OpenStack verifier checks them.
    registered: set[str] = field(default_factory=set)

    def identify(self, token: str, body: bytes, remote: str = "") -> Identity:
        """Verify a token for `body`, sent from the address `remote`, and return the node's identity.

        Raises:
            InvalidTokenError: If the token fails verification.
            NodeAlreadyRegisteredError: If OpenStack's verifier finds an existing Node with this name.
        """
        scheme, _, rest = token.partition(" ")
        match scheme:
            case "x-aws-sts":
                return self._verify_aws_v1(_decode_json(rest), body)
            case "x-aws-sts-v2":
                return self._verify_aws_v2(_decode_json(rest), body)
            case "x-pki-tpm":
                return self._verify_metal(_decode_json(rest), body)
            case "x-gce-tpm":
                return self._verify_gce(_decode_json(rest), body)
            case "x-azure-id":
                return self._verify_azure(rest, body)
            case _ if (scheme, rest) in self.servers:
                return self._verify_server(scheme, self.servers[scheme, rest], remote)
            case _:
                raise InvalidTokenError(f"unknown {scheme} {rest}")

    def _verify_server(self, scheme: str, found: Identity, remote: str) -> Identity:
        if scheme == "x-openstack-id":
            if remote not in found.addresses:
                raise InvalidTokenError(
                    f"the request came from {remote}, and the server has {', '.join(sorted(found.addresses))}"
                )
            if found.node_name in self.registered:
                raise NodeAlreadyRegisteredError(f"node {found.node_name} is already registered")
        return found

    def _verify_aws_v1(self, document: object, body: bytes) -> Identity:
        """Verify the request that kops-controller would send to STS by recomputing its signature, as STS does."""
        headers = _first_values(document)
        if headers["x-kops-request-sha"] != _sha256_base64(body):
            raise InvalidTokenError("the token is for another request")
        # Source: VerifyToken in upup/pkg/fi/cloudup/awsup/aws_verifier.go of kops 1.29, the strictest release.
        if headers.get("content-length") != str(len(STS_BODY)):
            raise InvalidTokenError("incorrect content-length")
        headers["host"] = f"sts.{self.region}.amazonaws.com"
        fields = dict(
            part.strip().split("=", 1) for part in headers["authorization"].removeprefix("AWS4-HMAC-SHA256 ").split(",")
        )
        names = fields["SignedHeaders"]
        if "x-kops-request-sha" not in names.split(";"):
            raise InvalidTokenError("the request's hash is not signed")
        canonical = "\n".join(
            (
                "POST",
                "/",
                "",
                *(f"{name}:{headers[name]}" for name in names.split(";")),
                "",
                names,
                _sha256_hex(STS_BODY.encode()),
            )
        )
        return self._verify_aws_signature(
            fields["Credential"], canonical, fields["Signature"], headers["x-amz-date"], headers["x-amz-security-token"]
        )

    def _verify_aws_v2(self, document: object, body: bytes) -> Identity:
        """Check that the presigned request is safe to send for an untrusted client, then verify it as STS does."""
        request = _require_mapping(document)
        headers = _first_values(request["headers"])
        url = urllib.parse.urlsplit(_require_string(request["url"]))
        pairs = urllib.parse.parse_qsl(url.query, keep_blank_values=True)
        query = dict(pairs)
        if (url.scheme, url.netloc, url.path) != ("https", f"sts.{self.region}.amazonaws.com", "/"):
            raise InvalidTokenError(f"invalid STS url: host={url.netloc}, path={url.path}")
        if [value for name, value in pairs if name == "Action"] != ["GetCallerIdentity"] or request["method"] != "GET":
            raise InvalidTokenError("the request is not a GET, or has no GetCallerIdentity action")
        names = query["X-Amz-SignedHeaders"]
        if headers["x-kops-request-sha"] != _sha256_base64(body) or "x-kops-request-sha" not in names.split(";"):
            raise InvalidTokenError("the token is for another request")
        expires = timedelta(seconds=int(query["X-Amz-Expires"]))
        signed_at = _parse_amz_time(query["X-Amz-Date"])
        if expires > LONGEST_PRESIGNED or self.now() > signed_at + expires:
            raise InvalidTokenError(f"the URL expired, or is valid for too long ({expires})")
        signature = query.pop("X-Amz-Signature")
        # STS receives the URL's query, its own host name, and the headers from the token.
        headers["host"] = url.netloc
        canonical_query = urllib.parse.urlencode(sorted(query.items()), quote_via=urllib.parse.quote, safe="")
        canonical = "\n".join(
            (
                "GET",
                "/",
                canonical_query,
                *(f"{name}:{headers[name]}" for name in names.split(";")),
                "",
                names,
                _sha256_hex(b""),
            )
        )
        return self._verify_aws_signature(
            query["X-Amz-Credential"], canonical, signature, query["X-Amz-Date"], query["X-Amz-Security-Token"]
        )

    def _verify_aws_signature(self, credential: str, canonical: str, signature: str, date: str, token: str) -> Identity:
        key_id, _, scope = credential.partition("/")
        known = self.iam.get(key_id)
        if known is None or known.session_token != token:
            raise InvalidTokenError(f"unknown key {key_id}")
        if abs(_parse_amz_time(date) - self.now()) > timedelta(minutes=15):
            raise InvalidTokenError(f"the signature's date {date} is outside the allowed clock skew")
        if scope != f"{date[:8]}/{self.region}/sts/aws4_request":
            raise InvalidTokenError(f"the signature's scope is {scope}")
        key = f"AWS4{known.secret}".encode()
        for part in scope.split("/"):
            key = hmac.digest(key, part.encode(), "sha256")
        to_sign = "\n".join(("AWS4-HMAC-SHA256", date, scope, _sha256_hex(canonical.encode())))
        if not hmac.compare_digest(hmac.digest(key, to_sign.encode(), "sha256").hex(), signature):
            raise InvalidTokenError("SignatureDoesNotMatch")
        return self._identify_aws_caller(
            known, f"arn:aws:sts::{known.account}:assumed-role/{known.role}/{known.instance_id}"
        )

    def _identify_aws_caller(self, known: IamKey, arn: str) -> Identity:
        """Derive the node's identity from the STS and DescribeInstances responses, as kops-controller does."""
        if known.account != self.account:
            raise InvalidTokenError(f"incorrect account {known.account}")
        _, role, instance_id = arn.rpartition(":")[2].split("/")
        if role not in self.node_roles:
            raise InvalidTokenError(f"{arn} does not contain acceptable node role")
        return Identity(
            node_name=instance_id, alternate_names=(instance_id, *known.names), instance_group=known.instance_group
        )

    def _verify_metal(self, document: object, body: bytes) -> Identity:
        claim, signature, data = self._parse_claim(document, body)
        registered = self.machines.get(claim["instance"])
        if registered is None or claim["keyID"] != registered.decode():
            raise InvalidTokenError(f"no Host kops-system/{claim['instance']} with this key")
        key = load_pem_public_key(registered)
        assert isinstance(key, ec.EllipticCurvePublicKey)
        try:
            key.verify(signature, data, ec.ECDSA(SHA256()))
        except InvalidSignature as error:
            raise InvalidTokenError("the claim's signature does not verify") from error
        return Identity(node_name=claim["instance"], instance_group=self.instance_groups.get(claim["instance"], ""))

    def _verify_gce(self, document: object, body: bytes) -> Identity:
        claim, signature, data = self._parse_claim(document, body)
        if claim["instance"] not in self.shielded or not claim["gcpProjectID"] or not claim["zone"]:
            raise InvalidTokenError(f"no shielded instance {claim['instance']}")
        try:
            self.shielded[claim["instance"]].verify(signature, data, padding.PKCS1v15(), SHA256())
        except InvalidSignature as error:
            raise InvalidTokenError("the claim's signature does not verify") from error
        group = self.instance_groups.get(claim["instance"], "")
        return Identity(node_name=claim["instance"], alternate_names=(claim["instance"],), instance_group=group)

    def _parse_claim(self, document: object, body: bytes) -> tuple[dict[str, str], bytes, bytes]:
        envelope = _require_mapping(document)
        signature = base64.b64decode(_require_string(envelope["signature"]))
        data = base64.b64decode(_require_string(envelope["data"]))
        claim = json.loads(data)
        if claim["audience"] != "kops.k8s.io/node-bootstrap":
            raise InvalidTokenError("the claim has the wrong audience")
        if base64.b64decode(claim["requestHash"]) != hashlib.sha256(body).digest():
            raise InvalidTokenError("the claim is for another request")
        if abs(datetime.fromtimestamp(claim["timestamp"], UTC) - self.now()) > SKEW:
            raise InvalidTokenError("the claim's timestamp is too old or in the future")
        return claim, signature, data

    def _verify_azure(self, rest: str, body: bytes) -> Identity:
        """Verify an Azure token. The fake metadata service returns the nonce itself instead of a signature."""
        resource, _, document = rest.partition(" ")
        if document != base64.b64encode(hashlib.sha256(body).hexdigest()[:32].encode()).decode():
            raise InvalidTokenError("the attested document has another nonce")
        found = self.servers.get(("x-azure-id", resource))
        if found is None:
            raise InvalidTokenError(f"no machine {resource}")
        return found


def _parse_amz_time(text: str) -> datetime:
    return datetime.strptime(text, "%Y%m%dT%H%M%SZ").replace(tzinfo=UTC)


def _decode_json(encoded: str) -> object:
    try:
        return json.loads(base64.b64decode(encoded, validate=True))
    except ValueError as error:
        raise InvalidTokenError("the token is not base64-encoded JSON") from error


def _require_mapping(document: object) -> dict[str, object]:
    if not isinstance(document, dict):
        raise InvalidTokenError("the token is not a JSON object")
    return document


def _first_values(headers: object) -> dict[str, str]:
    """Return the first value of each header, keyed by its lower-case name."""
    found = {}
    for name, values in _require_mapping(headers).items():
        if not isinstance(values, list) or not values:
            raise InvalidTokenError(f"the header {name} has no list of values")
        found[name.lower()] = _require_string(values[0])
    return found


def _require_string(value: object) -> str:
    if not isinstance(value, str):
        raise InvalidTokenError("a token field is not a string")
    return value


def _sha256_base64(body: bytes) -> str:
    return base64.b64encode(hashlib.sha256(body).digest()).decode().rstrip("=")


def _sha256_hex(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()
