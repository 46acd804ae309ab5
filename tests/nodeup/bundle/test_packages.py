from __future__ import annotations

from pathlib import Path

import pytest

from agents.errors import NotFoundError, SpecError, TransientError
from agents.host.protocol import CommandResult
from nodeup.bundle.packages import download_packages, install_packages
from tests.fakes.host import FakeHost


def test_package_download_resolves_dependencies_for_empty_system(tmp_path: Path) -> None:
    host = FakeHost()

    def download(argv: tuple[str, ...]) -> CommandResult | None:
        assert f"-oDir::State::status={tmp_path}/status" in argv
        assert (tmp_path / "status").read_bytes() == b""
        assert argv[-2:] == ("--download-only", "logrotate")
        for name in ("logrotate", "libc6"):
            (tmp_path / f"archives/{name}_1_amd64.deb").write_bytes(b"")
        return None

    host.answer(("apt-get",), effect=download)
    (tmp_path / "archives").mkdir()
    (tmp_path / "archives/libc6_0_amd64.deb").write_bytes(b"of last month's bundle")

    found = download_packages(host, ["logrotate"], tmp_path)

    assert [path.name for path in found] == ["libc6_1_amd64.deb", "logrotate_1_amd64.deb"]


def test_package_download_fails_without_apt(tmp_path: Path) -> None:
    with pytest.raises(NotFoundError, match="only on Debian and Ubuntu"):
        download_packages(FakeHost(), ["logrotate"], tmp_path)


def test_error_lists_required_packages_that_are_neither_installed_nor_bundled() -> None:
    with pytest.raises(SpecError, match="packages chrony, logrotate are not installed on this machine") as caught:
        install_packages(FakeHost(), ["chrony", "logrotate"], [])

    assert "--with-packages" in caught.value.hint


def test_no_command_runs_if_no_package_is_missing() -> None:
    host = FakeHost()

    install_packages(host, [], ["/x.deb"])

    assert host.commands == []


def stub_dpkg(host: FakeHost) -> None:
    for name in ("logrotate", "libc6"):
        host.answer(("dpkg-deb", "--field", f"/debs/{name}.deb", "Package"), stdout=f"{name}\n")
    host.answer(("dpkg",))
    host.answer(("dpkg-query",), stdout="libc6\tii \ncron\trc \n")


def test_installed_package_is_not_replaced_by_bundled_version() -> None:
    host = FakeHost()
    stub_dpkg(host)
    host.answer(("apt-get",))

    install_packages(host, ["logrotate"], ["/debs/libc6.deb", "/debs/logrotate.deb"])

    (install,) = [command for command in host.commands if command[0] == "apt-get"]
    assert install[-1] == "/debs/logrotate.deb"
    assert "-oDir::Etc::SourceList=/dev/null" in install
    assert "/debs/libc6.deb" not in install


def test_install_error_includes_apt_output() -> None:
    host = FakeHost()
    stub_dpkg(host)
    host.answer(("apt-get",), exit_code=100, stderr="E: Unmet dependencies")

    with pytest.raises(TransientError, match="exited with 100: E: Unmet dependencies"):
        install_packages(host, ["logrotate"], ["/debs/libc6.deb", "/debs/logrotate.deb"])
