"""Tests that run nodeup as a subprocess against the example state store, with a directory as the machine."""

from __future__ import annotations

import fcntl
import json
import re
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path

import pytest

from agents.pki.expiry import get_issued_lifetime
from tests.support.node_directory import Node, tree

pytestmark = pytest.mark.extended


def test_plan_changes_nothing_and_exits_2_if_changes_are_pending(node: Node) -> None:
    before = tree(node.root)

    text = node.plan(code=2)

    assert tree(node.root) == before
    assert "+ file /etc/kubernetes/manifests/kube-apiserver.manifest" in text
    assert "+ certificate kubelet: issue it, because it does not exist yet" in text


def test_apply_is_idempotent(applied: Node) -> None:
    made = tree(applied.root)

    assert applied.plan().splitlines()[0] == "0 changes, 0 restarts, 0 downloads."
    assert re.fullmatch(r"0 changes, \d+ unchanged in \d+\.\d s", applied.apply().stdout.splitlines()[0])
    assert {path: made[path] for path in made if not path.startswith("var/lib/node-agents")} == {
        path: found for path, found in tree(applied.root).items() if not path.startswith("var/lib/node-agents")
    }


def test_plan_json_output_is_single_document(node: Node) -> None:
    document = json.loads(node.plan("--json", code=2))

    assert document["kind"] == "NodePlan"
    kubeconfigs = sum(item["id"].startswith("kubeconfig:") for item in document["items"])
    assert document["summary"]["changes"] == len(document["items"]) - kubeconfigs


def test_private_keys_never_appear_in_output(applied: Node) -> None:
    keys = [path for path in applied.root.rglob("*.key") if path.is_file() and "node-agents" not in str(path)]
    for path in keys[::2]:
        path.chmod(0o600)
        path.write_text("-----BEGIN\nnot\nthe key of anybody\n")
    done = applied.apply("--json", "-v")
    shown = applied.plan("--json", "-v") + done.stdout + done.stderr

    assert keys
    for path in keys:
        lines = path.read_text().splitlines()
        assert lines[2] not in shown


def test_verify_finds_drift_and_apply_repairs_it(applied: Node) -> None:
    node = applied
    manifest = node.root / "etc/kubernetes/manifests/kube-scheduler.manifest"
    wanted = manifest.read_text()
    manifest.write_text(wanted.replace("kube-scheduler", "kube-intruder", 1))
    (node.root / "srv/kubernetes/kubelet-server.key").chmod(0o644)

    drift = node.verify(code=2)
    node.apply()

    assert "~ file /etc/kubernetes/manifests/kube-scheduler.manifest" in drift
    assert any(line.startswith("    -") and "kube-intruder" in line for line in drift.splitlines())
    assert "~ file /srv/kubernetes/kubelet-server.key  mode 0644 → 0400" in drift
    assert manifest.read_text() == wanted
    assert node.verify().startswith("0 changes")


def test_render_writes_files_without_downloading_assets(node: Node, tmp_path: Path) -> None:
    text = node.nodeup("render", "--conf", str(node.conf), "--out", str(tmp_path / "out")).stdout

    assert (tmp_path / "out/var/lib/kubelet/kubelet.conf").is_file()
    assert (tmp_path / "out/lib/systemd/system/kubelet.service").is_file()
    assert "not rendered:" in text
    assert "file:/usr/local/bin/kubelet" in text


def test_apply_with_assets_still_writes_other_files_if_downloads_fail(node: Node, store: Path) -> None:
    cache_before = list((node.root / "var").rglob("sha256:*")) if (node.root / "var").exists() else []
    fail = node.apply("--with-assets", code=75).stderr

    assert cache_before == []
    assert "from any mirror" in fail
    assert (node.root / "etc/kubernetes/manifests/kube-scheduler.manifest").is_file(), (
        "steps that need no download must still run"
    )


def test_concurrent_apply_is_refused(node: Node) -> None:
    lock = node.root / "run/node-agents/nodeup.lock"
    lock.parent.mkdir(parents=True)
    with lock.open("w") as held:
        held.write("process 4711, since 2026-11-20T13:00:00Z\n")
        held.flush()
        fcntl.flock(held, fcntl.LOCK_EX)

        text = node.apply(code=7).stderr

    assert "process 4711, since 2026-11-20T13:00:00Z" in text


def test_status_reports_last_apply(node: Node, applied: Node) -> None:
    node.nodeup("status", "--root", str(node.root), code=5)
    node = applied

    text = node.nodeup("status", "--root", str(node.root)).stdout
    document = json.loads(node.nodeup("status", "--root", str(node.root), "--json").stdout)

    assert text.startswith("cp-a  done  attempt 1  took ")
    assert "■" in text
    assert document["details"]["timeline"]
    assert document["details"]["phases"][0]["phase"] == "load"


def test_explain_command_shows_which_component_planned_a_resource_and_what_it_depends_on(node: Node) -> None:
    argv = ["explain", "--conf", str(node.conf), "--root", str(node.root)]

    text = node.nodeup(*argv, "/var/lib/kubelet/kubeconfig").stdout
    node.nodeup(*argv, "no such thing", code=5)

    assert text.startswith("file:/var/lib/kubelet/kubeconfig  planned by KubeletBuilder")
    assert "waits for kubeconfig:kubelet (provides the content)" in text
    assert "  mode: 0400\n" in text


def test_explain_shows_effect_of_set_and_unset_config_fields(node: Node) -> None:
    argv = ["explain", "--conf", str(node.conf), "--root", str(node.root)]

    set_one = node.nodeup(*argv, "KubeletConfig.podManifestPath").stdout
    other = node.nodeup(*argv, "KubeletConfig.maxPods").stdout
    node.nodeup(*argv, "KubeletConfig.frob", code=5)

    assert "staticPodPath: /etc/kubernetes/manifests" in set_one
    assert "explained" not in set_one + other
    assert other.splitlines() == [
        "KubeletConfig.maxPods is not set; setting it would affect these resources in this node's plan:",
        "  file:/var/lib/kubelet/kubelet.conf",
    ]


def test_upstream_flags_are_accepted(node: Node, applied: Node) -> None:
    plan = node.nodeup(f"--conf={node.conf}", "--dryrun", "--v=8", "--root", str(node.root), code=2).stdout
    node = applied
    done = node.nodeup(f"-conf={node.conf}", "-retries=0", "--logtostderr", "--root", str(node.root)).stdout

    assert "changes, 0 restarts" in plan
    assert done.rstrip().endswith("success")


@pytest.mark.parametrize(
    ("edit", "code", "message"),
    [
        (lambda text: text.replace("CloudProvider: metal", "CloudProvider: moon"), 3, "CloudProvider is 'moon'"),
        (
            lambda text: text.replace("InstanceGroupName: control-plane-main", "InstanceGroupName: nowhere"),
            5,
            "nowhere",
        ),
        (lambda text: text.replace("NodeupConfigHash:", "NodeupConfigHash: AAAA #"), 75, "config hash mismatch"),
        (lambda _: "", 3, "expected a mapping"),
    ],
    ids=["unknown cloud", "no such group", "wrong hash", "empty"],
)
def test_invalid_boot_config_fails_with_specific_exit_code(
    node: Node, tmp_path: Path, edit: Callable[[str], str], code: int, message: str
) -> None:
    conf = tmp_path / "kube_env.yaml"
    conf.write_text(edit(node.conf.read_text()))

    text = node.nodeup("plan", "--conf", str(conf), "--root", str(node.root), code=code).stderr

    assert message in text


def test_plan_fails_on_worker_that_has_not_joined(node: Node, store: Path) -> None:
    done = node.nodeup("plan", "--conf", str(store / "boot/nodes-main/kube_env.yaml"), "--root", str(node.root), code=3)

    assert "kops-controller" in done.stderr


def test_kops_profile_runs_etcd_as_static_pods_instead_of_systemd_units(
    node: Node, applied: Node, tmp_path: Path
) -> None:
    node.nodeup("render", "--conf", str(node.conf), "--out", str(tmp_path / "kops"), "--profile", "kops")

    def manifests(root: Path) -> set[str]:
        return {path.name for path in (root / "etc/kubernetes/manifests").iterdir()}

    assert {"kops-channels.manifest", "etcd-main-control-plane-main.manifest"} <= manifests(tmp_path / "kops")
    assert "kops-channels.manifest" in manifests(applied.root)
    assert not {name for name in manifests(applied.root) if name.startswith("etcd")}
    assert (applied.root / "etc/node-agents/protokube.yaml").is_file()


def test_explain_accepts_component_flag_with_options_in_any_position(node: Node) -> None:
    text = node.nodeup(
        "explain", "--conf", str(node.conf), "kube-apiserver", "--service-cluster-ip-range", "--root", str(node.root)
    ).stdout
    absent = node.nodeup(
        "explain", "kubelet.config.maxPods", "--json", "--conf", str(node.conf), "--root", str(node.root)
    ).stdout
    node.nodeup("explain", "--conf", str(node.conf), "--root", str(node.root), "kube-apiserver", "--a", "--b", code=3)

    assert "← APIServerConfig.KubeAPIServer.serviceClusterIPRange" in text
    assert json.loads(absent)["items"][0]["wouldBeSetBy"] == ["KubeletConfig.maxPods"]


def test_lifetime_given_with_valid_for_flag_also_applies_to_later_certificate_renewals(applied: Node) -> None:
    argv = ["renew", "kubelet-server", "--yes", "--keep-keys", "--conf", str(applied.conf), "--root", str(applied.root)]
    path = applied.root / "srv/kubernetes/kubelet-server.crt"
    key = path.with_suffix(".key").read_bytes()

    applied.nodeup("certs", *argv, "--valid-for", "5m", code=3)
    applied.nodeup("certs", *argv, "--valid-for", "10m")
    first = path.read_bytes()
    applied.nodeup("certs", *argv)

    assert path.read_bytes() != first
    assert {get_issued_lifetime(first), get_issued_lifetime(path.read_bytes())} == {timedelta(minutes=10)}
    assert path.with_suffix(".key").read_bytes() == key


def test_certs_renew_replaces_only_named_certificate(applied: Node) -> None:
    node = applied
    argv = ["--conf", str(node.conf), "--root", str(node.root)]
    kubeconfig = node.root / "var/lib/kubelet/kubeconfig"
    other = node.root / "var/lib/kube-proxy/kubeconfig"
    before = kubeconfig.read_text(), other.read_text()

    items = json.loads(node.nodeup("certs", *argv, "--json").stdout)["items"]
    plan = node.nodeup("certs", "renew", "kubelet", *argv, code=2).stdout
    unchanged = kubeconfig.read_text(), other.read_text()
    node.nodeup("certs", "renew", "no-such", *argv, code=5)
    node.nodeup("certs", "renew", "kubelet", "--yes", *argv)

    assert {item["state"] for item in items} == {"ok"}
    assert plan.splitlines()[-1] == "nothing was changed; add --yes to renew"
    assert unchanged == before
    assert kubeconfig.read_text() != before[0]
    assert other.read_text() == before[1]
    assert node.plan().startswith("0 changes")
