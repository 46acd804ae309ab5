"""Boot a worker with the user data that kops' Cluster API bootstrap provider generates.

The facts come from kops' source:

- pkg/controllers/clusterapi/kopsconfig_controller.go: every machine has the instance group "placeholder-ig-name".
- pkg/commands/toolbox_enroll.go (GetBootstrapData): user data has a ConfigServer, an empty NodeupConfigHash, and a
  file:// ConfigBase. Nothing creates that directory on a worker.
- cmd/kops-controller/pkg/server/node_config.go: the configuration is generated for each request, as compact JSON.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.machines.harness.bed import Bed
from tests.machines.harness.worker_site import GROUP
from tests.machines.worker_node import Worker, digests

pytestmark = pytest.mark.machine

CONFIG_BASE = "/etc/kubernetes/kops/config"


def encode_like_go(document: dict[str, Any]) -> str:
    """Return JSON as Go's json.Marshal writes it: on one line, with HTML characters escaped."""
    text = json.dumps(document, separators=(",", ":"), ensure_ascii=False)
    return text.replace("<", "\\u003c").replace(">", "\\u003e").replace("&", "\\u0026")


def test_cluster_api_worker_joins_and_reboots_without_kops_controller(executable: Path) -> None:
    with Bed("capi") as bed:
        worker = Worker(bed, executable)
        site = worker.site
        machine = worker.machine
        boot_file = bed.directory / f"boot/{GROUP}/kube_env.yaml"
        boot = yaml.safe_load(boot_file.read_text())
        boot |= {"ConfigBase": f"file://{CONFIG_BASE}", "InstanceGroupName": "placeholder-ig-name"}
        boot_file.write_text(yaml.safe_dump(boot | {"NodeupConfigHash": ""}))
        config = yaml.safe_load(site.node_config().read_text())
        config["FileAssets"] = [{"name": "note", "path": "/etc/note", "content": "a && b > c\n"}]
        site.node_config().write_text(encode_like_go(config))

        worker.boot()
        worker.wait_until_joined()

        assert worker.statuses() == [200, 200], "one request for the configuration, one for certificates"
        assert machine.read("/etc/note") == "a && b > c\n"
        assert "NodeupConfigHash" not in worker.journal(), "the missing hash is expected and needs no warning"
        machine.run(f"test ! -e {CONFIG_BASE}")
        worker.nodeup("verify")

        before = digests(machine)
        site.controller.stop()
        machine.reboot()
        worker.wait_until_joined()

        assert digests(machine) == before
        worker.nodeup("verify")
