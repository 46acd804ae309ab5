"""Paste the commands that verify and upgrade a release into a shell that continues after errors, as an operator's.

tests/machines/test_upgrade.py runs the same upgrade with real agents.
"""

from __future__ import annotations

import lzma
import shutil
import subprocess

import pytest

from tests.machines.harness.doc_commands import SITE, commands
from tests.support.signing import write_executable, write_keys, write_signed_release

OLD = b"#!/bin/sh\n# old\n"
RESTARTED = "restart kops-configuration"


def paste(script, directory):
    return subprocess.run(["sh", "-c", script], cwd=directory, capture_output=True, text=True, check=False, timeout=60)


def read_block(page, heading, first, end):
    """Return the commands below a heading, from the one that starts with `first` up to the text `end`."""
    script = commands(page, heading)
    return script[script.index(f"\n{first}") :].partition(end)[0]


class Node:
    """A directory with an installed nodeup, and a release whose nodeup exits with `plan_code`."""

    def __init__(self, directory, *, plan_code):
        self.bin = directory / "bin"
        self.new = f"#!/bin/sh\nexit {plan_code}\n".encode()
        self.bin.mkdir()
        (self.bin / "nodeup").write_bytes(OLD)
        write_executable(directory, "amd64", self.new)
        self.download = directory / "linux/amd64/nodeup.xz"
        self.download.write_bytes(lzma.compress(self.new))

    def run(self, heading):
        block = read_block("how-to/upgrade-agents.md", heading, "cd ", "\nuntil ")
        script = block.replace(SITE, self.download.parent.as_uri())
        return paste(script.replace("/opt/kops/bin", ".").replace("systemctl", "echo"), self.bin)

    def read_executable(self):
        return (self.bin / "nodeup").read_bytes()


@pytest.mark.parametrize("plan_code", [0, 2])
def test_rollback_restores_previous_version_after_upgrade_was_repeated(tmp_path, plan_code):
    node = Node(tmp_path, plan_code=plan_code)

    for _ in range(2):
        assert RESTARTED in node.run("Upgrade by hand").stdout
        assert node.read_executable() == node.new

    assert RESTARTED in node.run("Roll back to the previous version").stdout
    assert node.read_executable() == OLD


@pytest.mark.parametrize("plan_code", [1, 3, 126])
def test_upgrade_keeps_installed_nodeup_if_new_one_cannot_plan(tmp_path, plan_code):
    node = Node(tmp_path, plan_code=plan_code)

    done = node.run("Upgrade by hand")

    assert (node.read_executable(), done.returncode, RESTARTED in done.stdout) == (OLD, 1, False)


def test_upgrade_fails_if_download_is_truncated(tmp_path):
    node = Node(tmp_path, plan_code=0)
    node.download.write_bytes(node.download.read_bytes()[:30])

    done = node.run("Upgrade by hand")

    assert (node.read_executable(), done.returncode, RESTARTED in done.stdout) == (OLD, 1, False)


def test_rollback_fails_without_previous_version(tmp_path):
    done = Node(tmp_path, plan_code=0).run("Roll back to the previous version")

    assert (done.returncode, RESTARTED in done.stdout) == (1, False)


def test_verification_fails_if_executable_is_not_where_the_checksums_list_it(tmp_path):
    keys = write_keys(tmp_path)
    release = write_signed_release(tmp_path / "release", keys, {"amd64": b"signed"})
    shutil.copy(keys.public, release / "release.pub")
    script = read_block("getting-started/installing.md", "Sign and verify a release", "base64 ", "\n\n")
    assert paste(script, release).returncode == 0

    shutil.rmtree(release / "linux")
    (release / "nodeup").write_bytes(b"corrupt")

    assert paste(script, release).returncode == 1
