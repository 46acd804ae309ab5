"""Sandbox for bad-input tests: an example state store, a directory as the machine, and a nodeup runner."""

from __future__ import annotations

import base64
import hashlib
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any

import yaml

from agents.pki.issue import create_self_signed_ca
from agents.pki.keypair import Keypair, export_public_key_pem, generate_ec_key, generate_rsa_key
from agents.pki.keyset import Keyset, KeysetItem
from agents.stores.url import open_store
from examples.state_store.assets import find_assets
from examples.state_store.stand_ins import write_stub_assets
from examples.state_store.write import build_example_cluster, write_boot_configs, write_state_store
from nodeup.bootstrap.tokens import MACHINE_KEY
from tests.support.forks import run_process
from tests.support.http import FakeResponse, Request, http_server

ROOT = Path(__file__).resolve().parents[3]
CLUSTER = "demo.example.com"
CONTROL_PLANE = "control-plane-main"
WORKER = "nodes-main"
_ROLES = {CONTROL_PLANE: "control-plane", WORKER: "node"}


@dataclass(slots=True, kw_only=True)
class NodeSandbox:
    """One cluster and one machine. `reset` restores both to their initial state."""

    directory: Path
    #: Request handler of the asset server. It serves the requested file unless a test case replaces it.
    serve: Callable[[Request], FakeResponse] = field(default=lambda _request: FakeResponse(status=404))
    #: Extra environment variables for nodeup.
    environment: dict[str, str] = field(default_factory=dict)

    # --- Setup

    def create_template(self, asset_url: str, now: datetime) -> None:
        assets = self.directory / "assets"
        write_stub_assets(assets)
        template = self.directory / "template"
        cluster = build_example_cluster(
            CLUSTER, base=f"file://{self.store}", now=now, assets=find_assets(assets, asset_url)
        )
        store = open_store(f"file://{template}/{CLUSTER}", environment={})
        write_boot_configs(template / "boot", write_state_store(store, cluster))

    def reset(self) -> None:
        for name in ("current", "machine"):
            shutil.rmtree(self.directory / name, ignore_errors=True)
        shutil.copytree(self.directory / "template", self.directory / "current")
        (self.root / "etc").mkdir(parents=True)
        (self.root / "etc/os-release").write_text('ID=debian\nVERSION_ID="12"\n')
        (self.root / "etc/hostname").write_text("machine-a\n")
        self.serve = self.serve_asset
        self.environment = {}

    def serve_asset(self, request: Request) -> FakeResponse:
        path = self.directory / "assets" / request.path.lstrip("/")
        return FakeResponse(body=path.read_bytes()) if path.is_file() else FakeResponse(status=404)

    # --- Inputs that test cases corrupt

    @property
    def root(self) -> Path:
        return self.directory / "machine"

    @property
    def store(self) -> Path:
        return self.directory / "current" / CLUSTER

    def boot_config_path(self, group: str = CONTROL_PLANE) -> Path:
        return self.directory / "current/boot" / group / "kube_env.yaml"

    def node_config_path(self, group: str = CONTROL_PLANE) -> Path:
        return self.store / f"igconfig/{_ROLES[group]}/{group}/nodeupconfig.yaml"

    def edit_boot(self, group: str = CONTROL_PLANE, **fields: object) -> None:
        """Set fields of the boot configuration. A value of None removes the field."""
        document = {**yaml.safe_load(self.boot_config_path(group).read_text()), **fields}
        self.boot_config_path(group).write_text(
            yaml.safe_dump({name: value for name, value in document.items() if value is not None})
        )

    def edit_config(self, change: Callable[[dict[str, Any]], object], group: str = CONTROL_PLANE) -> None:
        """Modify the node configuration and update its hash in the boot configuration."""
        document = yaml.safe_load(self.node_config_path(group).read_text())
        change(document)
        content = yaml.safe_dump(document).encode()
        self.node_config_path(group).write_bytes(content)
        self.edit_boot(group, NodeupConfigHash=base64.b64encode(hashlib.sha256(content).digest()).decode())

    def replace_ca(self, *, not_before: datetime, not_after: datetime) -> Keypair:
        """Replace the cluster CA with one that has the same ID and the given validity period.

        The node configuration and the boot configuration are updated to trust the new CA.
        """
        path = self.store / "pki/private/kubernetes-ca/keyset.yaml"
        before = Keyset.parse(path.read_bytes(), where=str(path))
        key = generate_rsa_key()
        certificate = create_self_signed_ca(
            "kubernetes-ca", key=key, not_before=not_before, not_after=not_after, serial=int(before.primary.id)
        )
        items = (KeysetItem(id=before.primary.id, certificate_pem=certificate, key=key),)
        path.write_bytes(Keyset(name="kubernetes-ca", primary_id=before.primary.id, items=items).dump())
        self.edit_config(lambda config: config["CAs"].update({"kubernetes-ca": certificate.decode()}))
        servers = yaml.safe_load(self.boot_config_path(WORKER).read_text())["ConfigServer"]
        self.edit_boot(WORKER, ConfigServer={**servers, "CACertificates": certificate.decode()})
        return Keypair(certificate_pem=certificate, key=key)

    def add_machine_key(self) -> bytes:
        """Enroll the machine and return its public key."""
        key = generate_ec_key()
        path = self.root / MACHINE_KEY.lstrip("/")
        path.parent.mkdir(parents=True)
        path.write_bytes(key.reveal())
        return export_public_key_pem(key)

    # --- Running nodeup

    def argv(self, verb: str, *words: str, group: str = CONTROL_PLANE) -> list[str]:
        return [
            sys.executable,
            "-m",
            "nodeup.cli",
            verb,
            "--conf",
            str(self.boot_config_path(group)),
            "--root",
            str(self.root),
            *words,
        ]

    def run(self, argv: list[str], *, before: str = "", timeout: float = 120) -> subprocess.CompletedProcess[str]:
        """Run a command. If `before` is set, run that shell script first, with both in a private mount namespace."""
        if before:
            argv = [
                "unshare",
                "--mount",
                "--propagation",
                "private",
                "bash",
                "-ec",
                f'{before}\nexec "$@"',
                "bash",
                *argv,
            ]
        return run_process(argv, cwd=ROOT, env=self.env(), timeout=timeout)

    def env(self) -> Mapping[str, str]:
        kept = {name: value for name, value in os.environ.items() if not name.startswith(("KOPS_", "S3_", "AWS_"))}
        return kept | self.environment

    # --- Inspecting the result

    def file_digests(self) -> dict[str, str]:
        """Return the digest of every file on the machine, except those in /run."""
        return {
            str(path.relative_to(self.root)): hashlib.sha256(path.read_bytes()).hexdigest()
            for path in sorted(self.root.rglob("*"))
            if path.is_file() and not path.is_symlink() and path.relative_to(self.root).parts[0] != "run"
        }

    def find_incomplete_files(self) -> list[str]:
        """Return leftover temporary files, and cached downloads that do not match the hash in their name."""
        left = []
        for path in sorted(self.root.rglob("*")):
            if path.name.endswith(".node-agents-new"):
                left.append(str(path))
            if path.is_file() and path.name.startswith("sha256:"):
                named = path.name.removeprefix("sha256:").partition("_")[0]
                if hashlib.sha256(path.read_bytes()).hexdigest() != named:
                    left.append(str(path))
        return left


@contextmanager
def open_sandbox(directory: Path, now: datetime) -> Iterator[NodeSandbox]:
    room = NodeSandbox(directory=directory)
    # The lambda is needed because test cases replace `serve`.
    with http_server(lambda request: room.serve(request)) as server:  # noqa: PLW0108
        room.create_template(server.url, now)
        yield room
