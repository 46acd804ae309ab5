"""Leave kubelet running during a renewal if it reloads its certificates (see `nodeup.planners.kubelet_reload`).

The certificates remain inputs of kubelet.service, so any other change to them restarts kubelet. A renewal skips the
unit, and afterwards records the new files as loaded. If it is interrupted before that, the next apply restarts kubelet.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from datetime import timedelta

from agents.codec.documents import parse_json
from agents.errors import NotFoundError, VerificationError
from agents.host.protocol import Host
from nodeup.planners.certificates import KUBELET
from nodeup.planners.kubelet_reload import CLIENT_CERTIFICATE, RELOADING_KUBECONFIG
from nodeup.resources.context import RunContext
from nodeup.resources.unit import Unit
from nodeup.resources.units.records import STAMP_DIRECTORY

#: client-go rereads the client certificate every five minutes (CertCallbackRefreshDuration). The rest is the time that
#: the renewal needs to write the files.
_RELOAD_TIME = timedelta(minutes=5, seconds=15)


def find_reloading_kubelet(steps: Iterable[object], host: Host, context: RunContext) -> Unit | None:
    """Return kubelet's unit if the running kubelet will load renewed certificates in time, and otherwise None."""
    from agents.pki.expiry import get_not_after, get_not_before

    unit = next((step for step in steps if isinstance(step, Unit) and step.full_name == KUBELET), None)
    if unit is None or RELOADING_KUBECONFIG not in unit.restart_on:
        return None
    try:
        # The plan may not have been applied yet, so check the flags on the machine.
        flags = b"".join(host.read(path) for path in unit.get_setting_values("EnvironmentFile"))
        certificate = host.read(CLIENT_CERTIFICATE)
        stays_valid = get_not_before(certificate) <= context.now() < get_not_after(certificate) - _RELOAD_TIME
    except NotFoundError, VerificationError:
        return None
    if not stays_valid or RELOADING_KUBECONFIG.encode() not in flags:
        return None
    actual = unit.read(host, context)
    return unit if actual is not None and actual.running and not actual.stale and not actual.unready else None


def record_reloaded_certificates(unit: Unit, host: Host, context: RunContext) -> None:
    """Update the record of kubelet's inputs, so that the renewed certificates do not cause a restart later."""
    path = f"{STAMP_DIRECTORY}/{unit.full_name}.json"
    stamp = parse_json(host.read(path))
    reloaded = (name for name in unit.restart_on if name == CLIENT_CERTIFICATE or name.endswith("/kubelet-server.crt"))
    stamp["inputs"].update({name: context.digest(name) for name in reloaded})
    host.write(path, json.dumps(stamp, indent=1, sort_keys=True).encode() + b"\n", mode=0o600)
