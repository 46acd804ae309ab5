"""Run the fake kops-controller as a process, backed by a state store and a "world" file of cloud state.

    python -m tests.fakes.kops_controller --cluster C --store URL --world FILE [--log FILE]
        [--listen ADDRESS] [--port 3988]

The world file is JSON and is reread for each request, so a test changes it by replacing the file atomically:

    {"machines": {"worker-a": {"publicKey": "<PEM>", "instanceGroup": "nodes-main"}},
     "iam": {"ASIA…": {"secret": "…", "session_token": "…", "instance_id": "i-…", "instance_group": "nodes-main"}},
     "servers": {"x-hetzner-id 4711": {"node_name": "worker-a", "callback_port": 3987, …}},
     "ready": ["worker-a"],
     "registered": [],
     "lives": 600,
     "answer": {"status": 503, "body": "", "headers": {"Retry-After": "2"}}}

"lives" is the lifetime of new certificates in seconds, instead of kops' 15 months. "answer" replaces every response.
The log has one JSON line per request, with its time, source, requested items, status and rejection reason.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import threading
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

from agents.pki.keyset import Keyset
from agents.stores.protocol import Store
from agents.stores.url import open_store
from nodeup.load import decode_secret
from tests.fakes.issued_certificates import CILIUM_CA, CLUSTER_CA, Signer
from tests.fakes.kops_controller import KopsController, Reply
from tests.fakes.node_tokens import IamKey, Identity, Inventory


class FileBackedController(KopsController):
    """A fake kops-controller that reads its keys from a state store and its cloud inventory from a file."""

    def __init__(self, *, cluster_name: str, store: Store, world: Path, addresses: Sequence[str]) -> None:
        keyset = _read_keyset(store, CLUSTER_CA)
        super().__init__(cluster_name=cluster_name, now=lambda: datetime.now(UTC), ca=keyset.primary.to_keypair())
        self.keypair_ids = {CLUSTER_CA: keyset.primary.id}
        if store.exists(f"pki/private/{CILIUM_CA}/keyset.yaml"):
            cilium = _read_keyset(store, CILIUM_CA)
            self.signers[CILIUM_CA] = Signer(cilium.primary.to_keypair())
            self.keypair_ids[CILIUM_CA] = cilium.primary.id
        self.server_names = (*self.server_names, *addresses)
        self.node_config_of = self._config_in_store
        self._store = store
        self._world = world

    def reply(self, token: str, body: bytes, remote: str = "") -> Reply:
        world = json.loads(self._world.read_text())
        if scripted := world.get("answer"):
            return Reply(
                status=scripted["status"], body=scripted.get("body", "").encode(), headers=scripted.get("headers", {})
            )
        self.inventory = _build_inventory(self.inventory, world)
        self.ready = set(world.get("ready", ()))
        if seconds := world.get("lives"):
            self.validity_of = lambda _: timedelta(seconds=seconds)
        self.node_secrets = (
            {"dockerconfig": decode_secret(self._store.read("secrets/dockerconfig"), where="dockerconfig").reveal()}
            if self._store.exists("secrets/dockerconfig")
            else {}
        )
        return super().reply(token, body, remote)

    def _config_in_store(self, identity: Identity) -> str:
        key = f"igconfig/node/{identity.instance_group}/nodeupconfig.yaml"
        if not self._store.exists(key):
            raise KeyError(key)
        return self._store.read(key).decode()


def _build_inventory(before: Inventory, world: Mapping[str, dict[str, dict[str, object]]]) -> Inventory:
    """Return the cloud inventory that the world file describes."""
    inventory = Inventory(now=before.now, region=before.region, account=before.account, node_roles=before.node_roles)
    for name, machine in world.get("machines", {}).items():
        inventory.machines[name] = str(machine["publicKey"]).encode()
        inventory.instance_groups[name] = str(machine["instanceGroup"])
    for key_id, key in world.get("iam", {}).items():
        inventory.iam[key_id] = IamKey(**key)
    for token, server in world.get("servers", {}).items():
        scheme, _, rest = token.partition(" ")
        inventory.servers[scheme, rest] = Identity(**{**server, "addresses": frozenset(server.get("addresses", ()))})
    inventory.registered = set(world.get("registered", ()))
    return inventory


def _read_keyset(store: Store, name: str) -> Keyset:
    key = f"pki/private/{name}/keyset.yaml"
    return Keyset.parse(store.read(key), where=key)


def _list_requested_items(body: bytes) -> list[str]:
    try:
        request = json.loads(body)
        return sorted(request.get("certs") or ()) + (["configuration"] if request.get("includeNodeConfig") else [])
    except ValueError, AttributeError:
        return ["?"]


def main() -> int:
    """Serve until SIGTERM."""
    parser = argparse.ArgumentParser(description="Run a fake kops-controller.")
    parser.add_argument("--cluster", required=True)
    parser.add_argument("--store", required=True, metavar="URL")
    parser.add_argument("--world", required=True, type=Path, metavar="FILE")
    parser.add_argument("--log", type=Path, metavar="FILE")
    parser.add_argument("--listen", default="127.0.0.1", metavar="ADDRESS")
    parser.add_argument("--port", type=int, default=3988)
    options = parser.parse_args()
    store = open_store(options.store, environment=os.environ)
    controller = FileBackedController(
        cluster_name=options.cluster, store=store, world=options.world, addresses=(options.listen,)
    )

    def record(remote: str, body: bytes, reply: Reply) -> None:
        line = {
            "at": datetime.now(UTC).isoformat(),
            "from": remote,
            "asked": _list_requested_items(body),
            "status": reply.status,
            "why": controller.log,
        }
        if options.log is not None:
            with options.log.open("a") as out:
                out.write(json.dumps(line) + "\n")
        controller.log = []

    controller.on_reply = record
    ended = threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: ended.set())
    with controller.serve(options.listen, options.port) as url:
        print(url, flush=True)
        ended.wait()
    return 0
