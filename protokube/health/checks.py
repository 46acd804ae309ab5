"""Run nodeup's checks of this node. They run in a child process, so protokube does not keep their memory."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import TypeVar

from agents.codec.decode import decode
from agents.codec.documents import load_json
from agents.host.protocol import Host
from protokube.health.conditions import Finding
from protokube.renewal.nodeup_client import raise_on_nodeup_failure

_T = TypeVar("_T")

_TIMEOUT = timedelta(minutes=3)
_LOW_PRIORITY = ("nice", "-n", "10")
#: Every node runs these checks, so they avoid requests to the state store and to registries. The network findings are
#: about the cluster's servers: one outage of kops-controller would mark every node.
_SKIPPED = ("--skip=store", "--skip=registry", "--skip=network")


@dataclass(frozen=True, slots=True, kw_only=True)
class _Diagnosis:
    items: tuple[Finding, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class _ChangedFiles:
    paths: tuple[str, ...]


def list_findings(host: Host, nodeup: str) -> tuple[Finding, ...]:
    """Return the findings of `nodeup doctor` that concern this node itself."""
    return _run_check(host, nodeup, ("doctor", *_SKIPPED), _Diagnosis).items


def list_changed_files(host: Host, nodeup: str) -> tuple[str, ...]:
    """Return the paths that were changed or removed after nodeup wrote them.

    Raises:
        BusyError: If nodeup is changing the machine.
    """
    return _run_check(host, nodeup, ("verify", "--quick"), _ChangedFiles).paths


def _run_check(host: Host, nodeup: str, arguments: Sequence[str], shape: type[_T]) -> _T:
    result = host.run([*_LOW_PRIORITY, nodeup, *arguments, "--json"], timeout=_TIMEOUT)
    raise_on_nodeup_failure(result, f"run {arguments[0]}", hint=f"nodeup {arguments[0]}")
    where = f"output of nodeup {arguments[0]}"
    return decode(shape, load_json(result.stdout, where=where), where=where).value
