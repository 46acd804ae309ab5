"""Tests for the kubelet flags that only older kops releases passed."""

from __future__ import annotations

import pytest

from nodeup.planners.kubelet import plan_kubelet
from tests.fakes.older_kops import PAUSE, older_context
from tests.fakes.plan_context import file_text

SETTINGS = {
    "maxPods": 20,
    "evictionHard": "memory.available<100Mi, nodefs.available<10%",
    "featureGates": {"A": "true"},
    "kubeReserved": {"cpu": "100m", "memory": "1Gi"},
    "taints": ["a:NoSchedule", "b=c:NoExecute"],
    "resolvConf": "",
}
HOOK = {"name": "pods.service", "manifest": "ExecStart=sed -i s/max-pods=20/max-pods=99/ /etc/sysconfig/kubelet"}


def list_flags(minor: int, *hooks: object) -> list[str]:
    context = older_context(minor, kubelet=SETTINGS, config={"Hooks": [None, list(hooks)]})
    return file_text(plan_kubelet(context), "/etc/sysconfig/kubelet").split('"')[1].split()


@pytest.mark.parametrize(("minor", "is_passed"), [(29, True), (34, True), (35, False)])
def test_sandbox_image_is_passed_as_a_flag_up_to_kops_1_34(minor: int, is_passed: bool) -> None:
    assert (f"--pod-infra-container-image={PAUSE}" in list_flags(minor)) is is_passed


def test_settings_are_also_flags_if_a_hook_edits_the_kubelets_files() -> None:
    assert set(list_flags(33, HOOK)) >= {
        "--max-pods=20",
        "--eviction-hard=memory.available<100Mi,nodefs.available<10%",
        "--feature-gates=A=true",
        "--kube-reserved=cpu=100m,memory=1Gi",
        "--register-with-taints=a=:NoSchedule,b=c:NoExecute",
        "--resolv-conf=",
        "--client-ca-file=/srv/kubernetes/ca.crt",
    }


@pytest.mark.parametrize(("minor", "is_passed"), [(35, True), (36, True), (37, False)])
def test_worker_that_may_be_from_kops_1_35_gets_the_flag_that_its_hook_edits(minor: int, is_passed: bool) -> None:
    assert ("--max-pods=20" in list_flags(minor, HOOK)) is is_passed


def test_settings_are_not_flags_without_such_a_hook() -> None:
    other = {"name": "proxy.service", "manifest": "ExecStart=sed -i $aNO_PROXY=x /etc/sysconfig/kubelet"}

    assert "--max-pods=20" not in [*list_flags(33), *list_flags(36, other)]
