"""Find the keys with which the values in etcd are encrypted, from a new backup of each etcd cluster."""

from __future__ import annotations

from collections.abc import Sequence

from nodeup.cluster.etcd_manager_cli import SubcommandOutput, run_for_operator


def read_used_keys(etcds: Sequence[str], *, cluster: str, state: str) -> set[str]:
    """Return descriptions such as "aescbc key key1". The backups stay, so that one exists that needs no old key."""

    def run(commands: Sequence[Sequence[str]]) -> Sequence[SubcommandOutput]:
        return run_for_operator([(*command, f"--name={cluster}", f"--state={state}") for command in commands])

    outputs = run([("backup-now", etcd, "--label=encryption key rotation") for etcd in etcds])
    taken = [output.require_result() for output in outputs]
    checks = [
        ("verify-backup", etcd, one.text("name"), "--encrypted-with") for etcd, one in zip(etcds, taken, strict=True)
    ]
    used: set[str] = set()
    for etcd, output in zip(etcds, run(checks), strict=True):
        (item,) = output.require_result().sections("items")
        if not item.boolean("ok"):
            raise type(output.build_error())(
                f"cannot read the new backup of etcd {etcd}, so no key was retired: {item.text('error')}",
                code=item.text("code") or None,
                hint="fix the cause, and run this command again",
            )
        used.update(item.texts("encryptedWith"))
    return used
