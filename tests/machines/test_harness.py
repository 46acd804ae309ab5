"""Tests of the test bed itself. If they fail, the results of other machine tests are meaningless."""

from __future__ import annotations

import pytest

from tests.machines.harness.bed import Bed

pytestmark = [pytest.mark.machine, pytest.mark.slow]


def test_machine_runs_user_data_once_and_survives_reboot_and_power_cut() -> None:
    with Bed("self") as bed:
        machine = bed.machine("alone")
        machine.boot(
            user_data='#!/bin/sh\necho "$(date) booted" >> /var/log/user-data.log\n'
            "blkid -p /dev/vdb; echo $? > /var/tmp/blank\n",
            volumes={"vdb": bed.volume("disk-1", "64M")},
        )
        assert machine.wait_for_boot()["errors"] == []
        assert machine.read("/var/tmp/blank").strip() == "2", "blkid must exit with 2 for a blank disk"
        assert machine.run("systemctl is-system-running --wait", check=False).stdout.strip() in {"running", "degraded"}

        machine.run("echo kept > /root/kept; mkfs.ext4 -q /dev/vdb; mount /dev/vdb /mnt; echo there > /mnt/there; sync")
        machine.reboot()
        machine.wait_for_boot()
        machine.power_cut()
        machine.start()
        machine.wait_for_boot()

        assert machine.run("cat /root/kept; mount /dev/vdb /mnt; cat /mnt/there").stdout.split() == ["kept", "there"]
        assert machine.read("/var/log/user-data.log").count("booted") == 1, "user data runs on the first boot only"


def test_closing_machine_twice_does_not_affect_its_replacement() -> None:
    with Bed("place") as bed:
        former = bed.machine("former", 11)
        latter = bed.machine("latter", 11)
        former.close()
        latter.boot(user_data="#!/bin/sh\n")
        latter.wait_for_boot()

        former.close()

        assert latter.run("hostname").stdout.strip() == "latter"
