"""Collect support archives and logs before the cluster is deleted, without SSH."""

from __future__ import annotations

import base64
from functools import partial
from typing import Any

import boto3

from examples.aws_trial_kit.inventory import Inventory
from examples.aws_trial_kit.programs import Programs
from examples.aws_trial_kit.report import Report

_SUPPORT_SCRIPT = "/opt/kops/bin/nodeup support --out /run/trial.tar.gz >/dev/null 2>&1 && base64 /run/trial.tar.gz"


def collect_diagnostics(inventory: Inventory, session: boto3.Session, programs: Programs, report: Report) -> None:
    """Add the diagnostics to the report. Each source is a separate step, because a broken cluster has only some."""
    report.run_step("save the machines' console output", partial(_save_consoles, inventory, session, report))
    report.run_step("save etcd-manager's support archives", partial(_save_etcd_archives, programs, report))
    report.run_step("save nodeup's support archives", partial(_save_node_archives, inventory, programs, report))


def _save_consoles(inventory: Inventory, session: boto3.Session, report: Report) -> None:
    """The console shows cloud-init's output, even if a machine never joined the cluster."""
    ec2 = session.client("ec2")
    for instance in inventory.list_ids("instance"):
        output = ec2.get_console_output(InstanceId=instance).get("Output", "EC2 has no console output yet\n")
        report.append(f"console-{instance}.log", output)


def _save_etcd_archives(programs: Programs, report: Report) -> None:
    for etcd in ("main", "events"):
        programs.run("etcd-manager", "support", etcd, f"--out={report.directory}/etcd-manager-{etcd}.tar.gz")


def _save_node_archives(inventory: Inventory, programs: Programs, report: Report) -> None:
    programs.run("kubectl", "get", "nodes,pods,events", "--all-namespaces", "--output=wide", "--request-timeout=30s")
    instances = inventory.list_ids("instance")
    for node in programs.get("kubectl", "nodes")["items"]:
        name = node["metadata"]["name"]
        if name not in instances:
            continue  # The Node of a terminated machine remains for a while, but runs no pod.
        pod = (f"pod/support-{name}", "--namespace=kube-system")
        programs.run("kubectl", "create", "--filename=-", stdin=_build_support_pod(node))
        programs.run("kubectl", "wait", *pod, "--for=jsonpath={.status.phase}=Succeeded", "--timeout=4m")
        archive = base64.b64decode(programs.run("kubectl", "logs", *pod, log_stdout=False))
        (report.directory / f"nodeup-{name}.tar.gz").write_bytes(archive)


def _build_support_pod(node: dict[str, Any]) -> dict[str, object]:
    """Return a pod that runs `nodeup support` on the node, and prints the archive in base64.

    The pod needs no download: it uses the sandbox image that every node has, and the node's own nsenter.
    """
    images = [name for image in node["status"]["images"] for name in image["names"]]
    directories = ("usr", "lib", "lib64")
    container = {
        "name": "support",
        "image": next(name for name in images if "/pause" in name),
        "command": ["/usr/bin/nsenter", "--target=1", "--mount", "--uts", "--", "/bin/sh", "-c", _SUPPORT_SCRIPT],
        "securityContext": {"privileged": True, "runAsUser": 0},
        "volumeMounts": [{"name": name, "mountPath": f"/{name}", "readOnly": True} for name in directories],
    }
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": f"support-{node['metadata']['name']}", "namespace": "kube-system"},
        "spec": {
            "nodeName": node["metadata"]["name"],
            "hostPID": True,
            "hostNetwork": True,
            "restartPolicy": "Never",
            "tolerations": [{"operator": "Exists"}],
            "containers": [container],
            "volumes": [{"name": name, "hostPath": {"path": f"/{name}"}} for name in directories],
        },
    }
