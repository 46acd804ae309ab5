"""Check that nodeup writes the units in systemd/, and guard directives whose removal would go unnoticed."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from agents.errors import RefusedError, SpecError
from agents.exit_codes import get_exit_code
from nodeup.install import render_nodeup_unit
from tests.protokube.planned_units import ROOT, planned_units


def parse_directives(text: str) -> dict[str, str]:
    return dict(line.split("=", 1) for line in text.splitlines() if "=" in line and not line.startswith("#"))


def read_directives(unit: str) -> dict[str, str]:
    return parse_directives((ROOT / "systemd" / unit).read_text())


def test_no_oneshot_unit_sets_restart_which_systemd_239_rejects() -> None:
    """systemd 239, which RHEL 8 ships, refuses to load such a unit.

    Its error is "Service has Restart= setting other than no, which isn't allowed for Type=oneshot services. Refusing."
    """
    shipped = [(path.name, path.read_text()) for path in (ROOT / "systemd").glob("*.service")]
    units = dict([*shipped, ("kops-configuration", render_nodeup_unit(("nodeup",), restarts=False)), *planned_units()])

    oneshots = {
        name: parse_directives(text) for name, text in units.items() if parse_directives(text).get("Type") == "oneshot"
    }

    assert {"etcd-manager-drill@.service", "kops-configuration"} <= set(oneshots)
    assert [name for name, settings in oneshots.items() if settings.get("Restart", "no") != "no"] == []


@pytest.mark.parametrize(
    "unit", ["protokube.service", "etcd-manager@.service", "etcd-manager-drill@.service", "etcd-manager-drill@.timer"]
)
def test_units_embedded_in_nodeup_match_systemd_directory(unit: str) -> None:
    assert (ROOT / "nodeup/data" / unit).read_bytes() == (ROOT / "systemd" / unit).read_bytes()


def test_protokube_unit_has_no_private_mount_namespace() -> None:
    namespace_directives = (
        "Private",
        "Protect",
        "ReadWritePaths",
        "ReadOnlyPaths",
        "InaccessiblePaths",
        "BindPaths",
        "MountFlags",
        "Temporary",
    )
    assert [name for name in read_directives("protokube.service") if name.startswith(namespace_directives)] == []


def test_stopping_etcd_manager_unit_leaves_etcd_running() -> None:
    assert read_directives("etcd-manager@.service")["KillMode"] == "process"


@pytest.mark.parametrize("unit", ["etcd-manager@.service", "etcd-manager-drill@.service"])
def test_oom_kill_of_etcd_does_not_stop_etcd_manager_unit(unit: str) -> None:
    assert read_directives(unit)["OOMPolicy"] == "continue"


def test_etcd_manager_unit_starts_only_if_its_volume_exists() -> None:
    settings = read_directives("etcd-manager@.service")
    # The "|" prefix makes either condition sufficient. nodeup never creates the directory of the second one.
    assert settings["ConditionPathExists"] == "|/run/node-agents/volumes/%i.json"
    assert settings["ConditionPathIsDirectory"] == "|/var/lib/node-agents/etcd/%i"


@pytest.mark.parametrize("place", ["/var/lib/node-agents/etcd", "/var/lib/node-agents/etcd/main"])
def test_etcd_manager_unit_is_ordered_after_its_data_mount(place: str, tmp_path: Path) -> None:
    """If the unit is ordered after the mount, ordering the mount after the unit makes systemd report a cycle."""
    if shutil.which("systemd-analyze") is None:
        pytest.skip("systemd-analyze is not installed here: apt-get install systemd")
    text = (ROOT / "systemd/etcd-manager@.service").read_text()
    (tmp_path / "etcd-manager@.service").write_text(
        re.sub("^ExecStart=.*", "ExecStart=/bin/true", text, flags=re.MULTILINE)
    )
    unit = tmp_path / f"{place[1:].replace('-', chr(92) + 'x2d').replace('/', '-')}.mount"
    late = "DefaultDependencies=no\nAfter=etcd-manager@main.service\nWants=etcd-manager@main.service"
    unit.write_text(f"[Unit]\n{late}\n[Mount]\nWhat=/dev/null\nWhere={place}\n")

    environment = {**os.environ, "SYSTEMD_UNIT_PATH": f"{tmp_path}:"}
    result = subprocess.run(
        ["systemd-analyze", "verify", str(unit)], env=environment, capture_output=True, text=True, check=False
    )

    assert "ordering cycle" in result.stderr, result.stderr


@pytest.mark.parametrize("unit", ["protokube.service", "etcd-manager@.service"])
def test_daemon_units_have_watchdog_and_restart_without_limit(unit: str) -> None:
    settings = read_directives(unit)
    assert (settings["Type"], settings["Restart"], settings["StartLimitIntervalSec"]) == ("notify", "always", "0")
    assert settings["WatchdogSec"] == "60s"


@pytest.mark.parametrize("unit", ["nodeup.service", "protokube.service", "etcd-manager@.service"])
def test_runtime_directory_is_preserved_across_restarts(unit: str) -> None:
    assert read_directives(unit)["RuntimeDirectoryPreserve"] == "yes"


def test_nodeup_unit_does_not_restart_on_errors_that_need_operator() -> None:
    codes = read_directives("nodeup.service")["RestartPreventExitStatus"].split()
    assert {int(code) for code in codes} == {get_exit_code(SpecError("")), get_exit_code(RefusedError(""))}


def test_drill_timers_run_one_drill_per_week_across_control_plane() -> None:
    timer = read_directives("etcd-manager-drill@.timer")
    service = read_directives("etcd-manager-drill@.service")
    assert (timer["Persistent"], timer["WantedBy"]) == ("yes", "timers.target")
    assert (timer["OnCalendar"], timer["RandomizedDelaySec"]) == ("Sun 20:00 UTC", "8h"), (
        "drills must run at night, and OnCalendar=weekly would mean Monday morning"
    )
    assert service["ExecStart"].endswith("etcd-manager drill %i latest --if-older-than 6d"), (
        "the age limit must be less than a week minus the random delay"
    )
    assert service["Type"] == "oneshot"
    assert service["ExecStopPost"].endswith("etcd-manager drill %i --tidy"), (
        "a killed drill cannot clean up after itself"
    )


def test_drill_unit_runs_at_lowest_priority() -> None:
    service = read_directives("etcd-manager-drill@.service")
    assert (service["IOSchedulingClass"], service["Nice"], service["OOMScoreAdjust"]) == ("idle", "19", "1000")
    assert service["ProtectSystem"] == "full", "ProtectSystem=strict would block the scratch directory on etcd's volume"
