"""End-to-end test of a manager that encrypts backups, copies them to a secondary store and spools them in an outage."""

from __future__ import annotations

import asyncio
import base64
import json
from pathlib import Path

import pytest

from agents.errors import AgentError
from agents.exit_codes import ExitCode
from agents.stores.local import LocalStore
from etcdmanager.cli import run_command_line
from etcdmanager.stored.backups.formats.encryption import MAGIC
from etcdmanager.stored.backups.storage.store import BackupStore
from tests.support.managers import ManagerGroup, manager_group
from tests.support.s3 import s3_server

pytestmark = [pytest.mark.etcd, pytest.mark.slow]


def list_spooled_backups(group: ManagerGroup) -> list[str]:
    """Return the names of the backups in the first member's spool, according to its status file."""
    try:
        details = json.loads((group.directory / f"{group.names[0]}.status.json").read_bytes())["details"]
    except OSError, ValueError:
        return []
    return [backup["name"] for backup in (details.get("spool") or {}).get("backups", [])]


def list_stored_backups(group: ManagerGroup) -> list[str]:
    try:
        return [backup.text for backup in group.backups.list()]
    except AgentError:
        return []


def test_encrypted_backups_survive_outage_and_loss_of_primary_store(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "keys").write_text(base64.b64encode(b"k" * 32).decode())
    (tmp_path / "keys").chmod(0o600)
    copies = BackupStore(LocalStore(tmp_path / "copies"))
    extra = (
        "--backup-interval=20s",
        f"--backup-copy-store=file://{tmp_path}/copies",
        f"--backup-encryption-key-file={tmp_path}/keys",
    )
    with s3_server() as s3:
        port = int(s3.endpoint.rpartition(":")[2])
        with manager_group(
            tmp_path, 1, store_url=f"{s3.url}/etcd/main", environment=dict(s3.environment), extra=extra
        ) as group:

            async def scenario() -> None:
                group.start_all()
                await group.until_healthy()
                await group.until_written("etcd-a", b"key", b"value")
                await group.until(lambda: bool(copies.list()), within=90)
                await group.until(lambda: any("deltas/" in entry.key for entry in copies.store.list()), within=90)
                s3.stop()
                # Wait for two backups and track the older one. The leader's first backup after the outage may be close
                # enough in time to the newer one to replace it.
                await group.until(lambda: len(list_spooled_backups(group)) > 1, within=180)
                waiting = list_spooled_backups(group)[-1]
                with s3_server(port=port):
                    await group.until(lambda: waiting in list_stored_backups(group), within=120)
                    await group.until(lambda: not list_spooled_backups(group), within=60)

            asyncio.run(scenario())
    newest = copies.list()[-1].text
    assert copies.store.read(f"{newest}/etcd.backup.gz").startswith(MAGIC)
    args = [
        "verify-backup",
        newest,
        "--backup-store",
        f"file://{tmp_path}/copies",
        "--scratch",
        str(tmp_path / "scratch"),
    ]
    assert run_command_line(args) == ExitCode.ACCESS
    assert run_command_line([*args, "--key-file", str(tmp_path / "keys")]) == ExitCode.OK
    assert "ok" in capsys.readouterr().out
