"""Guard against regressions in the units' `systemd-analyze security` exposure scores.

A score ranges from 0 (fully sandboxed) to 10 (unrestricted).
"""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from nodeup.install import render_nodeup_unit
from tests.protokube.planned_units import ROOT, planned_units

#: Scores as computed by systemd 252. Each unit file explains why it is not restricted further.
EXPECTED_SCORES = {
    "etcd-manager@.service": 3.0,
    "etcd-manager-drill@.service": 2.5,
    "etcd-manager-record@.service": 2.4,
    "protokube.service": 4.9,
    "nodeup.service": 9.4,
}
#: The highest score among the units that are unchanged from upstream and the cluster's hooks, which need full access to
#: the machine.
MAX_UPSTREAM_SCORE = 9.6
#: Other systemd releases weigh the settings slightly differently.
TOLERANCE = 0.2


def measure_exposure(name: str, text: str, directory: Path) -> float:
    """Return a unit's exposure score. Skip the test if systemd 250 or later is not available."""
    if shutil.which("systemd-analyze") is None:
        pytest.skip("systemd-analyze is not installed here: apt-get install systemd")
    path = directory / name.replace("@.", "@main.")
    path.write_text(text)
    result = subprocess.run(
        ["systemd-analyze", "security", "--offline=true", "--no-pager", str(path)],
        capture_output=True,
        text=True,
        check=False,
    )
    if "unrecognized option" in result.stderr:
        pytest.skip("systemd-analyze security --offline needs systemd 250 or later")
    found = re.search(r"exposure level for \S+: ([0-9.]+)", result.stdout)
    assert found is not None, result.stdout + result.stderr
    return float(found[1])


@pytest.mark.parametrize("unit", EXPECTED_SCORES)
def test_systemd_security_exposure_scores_of_units_do_not_regress(unit: str, tmp_path: Path) -> None:
    assert measure_exposure(unit, (ROOT / "systemd" / unit).read_text(), tmp_path) <= EXPECTED_SCORES[unit] + TOLERANCE


def test_every_shipped_service_has_expected_exposure_score() -> None:
    assert {path.name for path in (ROOT / "systemd").glob("*.service")} == set(EXPECTED_SCORES)


def test_documented_exposure_scores_match_expected_scores() -> None:
    section = (
        (ROOT / "docs/reference/contracts.md").read_text().split("`systemd-analyze security`")[1].split("\n## ")[0]
    )
    assert sorted(float(score) for score in re.findall(r"[0-9]\.[0-9]", section)) == sorted(EXPECTED_SCORES.values())


def test_units_written_by_nodeup_are_no_more_exposed_than_upstream_units(tmp_path: Path) -> None:
    units = {name.removeprefix("unit:"): text for name, text in planned_units() if name.endswith(".service")}
    scores = {name: measure_exposure(name, text, tmp_path) for name, text in units.items()} | {
        "kops-configuration.service": measure_exposure(
            "kops-configuration.service", render_nodeup_unit(("nodeup",)), tmp_path
        )
    }

    assert {"kubelet.service", "containerd.service", "protokube.service"} <= set(scores)
    assert {name: score for name, score in scores.items() if score > MAX_UPSTREAM_SCORE + TOLERANCE} == {}
