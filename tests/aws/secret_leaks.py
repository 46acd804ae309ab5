"""Search a cluster's backups, deltas, logs and support bundles for the secrets of its state store."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterator, Mapping
from typing import Any

from tests.aws.cluster import Cluster
from tests.aws.installation import BUCKET, CLUSTER
from tests.machines.harness.machine import Machine
from tests.support.secret_search import find_secrets

#: Every snapshot of the main etcd has this text, so finding it shows that the search can read backups.
_CONTROL = {"control": b"/registry/namespaces/kube-system"}


def assert_no_secret_leaks(cluster: Cluster, extra: Mapping[str, bytes] | None = None) -> None:
    """Fail if any secret, past or present, can be read. `extra` names further values, such as a file asset's text."""
    cluster.etcd_manager("backup-now", check=True)
    s3 = cluster.region.client("s3")
    secrets, keys = _read_secrets(s3)
    secrets |= extra or {}
    found = [(name, find_secrets(content, secrets | _CONTROL, keys)) for name, content in _read_all(s3, "backups")]
    assert any("control" in names for _, names in found), "the search could not read any backup"
    for machine in cluster.machines():
        own = {"sealing key": _read_output(machine, "cat /var/lib/node-agents/nodeup/rollout/sealing.key")}
        found += [
            (f"{machine.name}: {command}", find_secrets(_read_output(machine, command), secrets | own, keys))
            for command in _list_commands(machine)
        ]
    print(f"searched {len(found)} objects and outputs for {len(secrets)} secrets")
    leaks = [(place, sorted(leaked)) for place, names in found if (leaked := names - _CONTROL.keys())]
    assert not leaks, leaks


def _read_secrets(s3: Any) -> tuple[dict[str, bytes], set[bytes]]:
    """Return the secrets by name, and the encryption keys among them."""
    values = {}
    keys = set()
    for name, content in _read_all(s3, "secrets"):
        data = base64.b64decode(json.loads(content)["Data"])
        inner = {base64.b64decode(word) for word in re.findall(rb'\b(?:secret|auth)"?: *"?([\w+/=]{16,})', data)}
        if "/encryptionconfig" in name:
            keys |= inner
        # Any other secret is a token, or an empty marker.
        values |= dict.fromkeys(inner or re.findall(rb"\A[\w+/=]{24,}\Z", data), name)
    for name, content in _read_all(s3, "pki/private"):
        for material in re.findall(rb"privateMaterial: (\S+)", content):
            # The first lines of an RSA key hold its public modulus.
            values[base64.b64decode(material).splitlines()[-3]] = name
    assert values, "the state store has no secrets"
    return {f"{name} #{number}": value for number, (value, name) in enumerate(values.items())}, keys


def _read_all(s3: Any, directory: str) -> Iterator[tuple[str, bytes]]:
    """Yield every version of every object, including deleted ones, except for the managers' locks and status."""
    for page in s3.get_paginator("list_object_versions").paginate(Bucket=BUCKET, Prefix=f"{CLUSTER}/{directory}/"):
        for item in page.get("Versions", ()):
            if "/control/" not in item["Key"]:
                response = s3.get_object(Bucket=BUCKET, Key=item["Key"], VersionId=item["VersionId"])
                yield item["Key"], response["Body"].read()


def _list_commands(machine: Machine) -> Iterator[str]:
    yield "journalctl --no-pager -o cat | gzip -1"
    yield 'find /var/log -type f -name "*.log" -ignore_readdir_race -print0 | { xargs -0 cat || true; } | gzip -1'
    has_etcd = machine.run("test -e /var/log/etcd.log", check=False).returncode == 0
    for agent in ("nodeup", "etcd-manager") if has_etcd else ("nodeup",):
        yield f"bundle=$(mktemp -d)/bundle.tar.gz; {agent} support --out $bundle >&2; cat $bundle"


def _read_output(machine: Machine, command: str) -> bytes:
    return base64.b64decode(machine.run(f"bash -o pipefail -lc '{{ {command}; }} | base64'", timeout=240).stdout)
