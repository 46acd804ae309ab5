"""The files and requests of a worker's local API port."""

from __future__ import annotations

from dataclasses import replace

from nodeup.planners.native_agents import plan_native_agents
from nodeup.resources.content import LiteralContent, SecretLiteral
from nodeup.resources.file import File
from nodeup.resources.unit import Unit
from tests.fakes.plan_context import plan_context
from tests.machines.harness.network import PREFIX

#: The first server is the one that kops' API host name resolves to.
SERVERS = (f"{PREFIX}.31", f"{PREFIX}.32")
UNITS = "/etc/systemd/system"
REQUEST_COMMAND = "curl --silent --show-error --max-time 60 --cacert /etc/ca.crt https://127.0.0.1:7445/who"


def plan_worker_files() -> dict[str, str]:
    """Return the files that nodeup writes for protokube and its API port on a bare-metal worker."""
    context = plan_context(cloud="metal")
    boot = replace(context.spec.boot, api_server_addresses=SERVERS)
    written: dict[str, str] = {}
    for resource in plan_native_agents(replace(context, spec=replace(context.spec, boot=boot))):
        match resource:
            case Unit(name=name, definition=str(text)):
                written[f"{UNITS}/{name}"] = text
            case File(path=path, content=LiteralContent(content=content)):
                written[path] = content.decode()
            case File(path=path, content=SecretLiteral(content=secret)):
                written[path] = secret.reveal().decode()
    return written
