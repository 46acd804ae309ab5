"""The instance metadata service, version 2 only. It identifies an instance by the source address of its request.

Source: "Use the Instance Metadata Service to access instance metadata" and "Instance metadata categories" in the EC2
User Guide.
"""

from __future__ import annotations

import base64
import json
import secrets
import time
from datetime import UTC, datetime, timedelta
from typing import Any

from tests.aws.region.account import ACCOUNT, REGION, SESSION_SECONDS, Account
from tests.aws.region.calls import Call
from tests.aws.region.server import Response

ADDRESS = "169.254.169.254"
_TTL_HEADER = "x-aws-ec2-metadata-token-ttl-seconds"
_MAX_TTL_SECONDS = 21600


class MetadataService:
    def __init__(self, account: Account) -> None:
        self._account = account
        #: The instance and the expiry time of each token.
        self._tokens: dict[str, tuple[str, float]] = {}
        #: Each instance and its metadata, by address. Without this cache, requests would wait for `Account.lock`.
        self._cache: dict[str, tuple[Any, dict[str, bytes]]] = {}

    def respond(self, call: Call, client: str) -> Response:
        instance, items = self._find_instance(client)
        if instance is None:
            return Response(404)
        if call.method == "PUT" and call.path == "/latest/api/token":
            return self._issue_token(call, instance.id)
        owner, expiry = self._tokens.get(call.headers.get("x-aws-ec2-metadata-token", ""), ("", 0))
        if owner != instance.id or expiry < time.time():
            return Response(401)
        # The first segment is the API version.
        path = call.path.strip("/").partition("/")[2]
        if path in items:
            return Response(200, items[path])
        below = [name.removeprefix(f"{path}/").partition("/") for name in items if name.startswith(f"{path}/")]
        listing = "\n".join(sorted({first + slash for first, slash, _ in below}))
        return Response(200, listing.encode()) if listing else Response(404)

    def _find_instance(self, address: str) -> tuple[Any, dict[str, bytes]]:
        """Return the running instance with this address and its metadata, or `(None, {})` if there is none."""
        instance, items = self._cache.get(address, (None, {}))
        if instance is None or instance.state != "running":
            with self._account.lock:
                instance = next((each for each in self._account.instances() if each.private_ip == address), None)
                items = self._items(instance) if instance else {}
                self._cache[address] = instance, items
        return instance, items

    def _issue_token(self, call: Call, instance_id: str) -> Response:
        ttl = call.headers.get(_TTL_HEADER, "")
        if "x-forwarded-for" in call.headers:
            return Response(403)
        if not ttl.isdigit() or not 1 <= int(ttl) <= _MAX_TTL_SECONDS:
            return Response(400)
        token = secrets.token_urlsafe(40)
        self._tokens[token] = instance_id, time.time() + int(ttl)
        return Response(200, token.encode(), {_TTL_HEADER: ttl})

    def _items(self, instance: Any) -> dict[str, bytes]:
        credentials = self._account.instance_credentials(instance)
        expiry = datetime.now(UTC) + timedelta(seconds=SESSION_SECONDS)
        mac = instance.nics[0].mac_address
        values = {
            "ami-id": instance.image_id,
            "autoscaling/target-lifecycle-state": "InService",
            "hostname": instance.private_dns_name,
            "instance-id": instance.id,
            "instance-life-cycle": "on-demand",
            "instance-type": instance.instance_type,
            "local-hostname": instance.private_dns_name,
            "local-ipv4": instance.private_ip,
            "mac": mac,
            f"network/interfaces/macs/{mac}/device-number": "0",
            f"network/interfaces/macs/{mac}/local-ipv4s": instance.private_ip,
            "placement/availability-zone": instance.availability_zone,
            "placement/region": REGION,
            f"iam/security-credentials/{credentials.role}": json.dumps(
                {
                    "Code": "Success",
                    "Type": "AWS-HMAC",
                    "AccessKeyId": credentials.key_id,
                    "SecretAccessKey": credentials.secret,
                    "Token": credentials.token,
                    "Expiration": f"{expiry:%Y-%m-%dT%H:%M:%SZ}",
                }
            ),
        }
        identity = {
            "accountId": ACCOUNT,
            "architecture": "x86_64",
            "availabilityZone": instance.availability_zone,
            "imageId": instance.image_id,
            "instanceId": instance.id,
            "instanceType": instance.instance_type,
            "privateIp": instance.private_ip,
            "region": REGION,
            "version": "2017-09-30",
        }
        return {f"meta-data/{name}": value.encode() for name, value in values.items()} | {
            "dynamic/instance-identity/document": json.dumps(identity).encode(),
            "user-data": base64.b64decode(str(instance.user_data)),
        }
