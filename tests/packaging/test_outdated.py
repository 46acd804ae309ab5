"""Test that the report on pins distinguishes up to date, outdated and impossible to check."""

from __future__ import annotations

import os
import zipfile
from datetime import date
from pathlib import Path

import pytest
from outdated import Finding, Status, check_python_packages, choose_exit_code, judge_support, judge_versions
from parts import LOCK, PYTHON_MINOR, SUITE, parse_lock

from tests.support.ports import free_port

pytestmark = pytest.mark.extended


@pytest.mark.parametrize(
    ("series", "today", "status"),
    [
        ("OpenSSL 3.0", date(2026, 6, 8), Status.CURRENT),
        ("OpenSSL 3.0", date(2026, 6, 9), Status.OUTDATED),
        ("OpenSSL 3.0", date(2026, 9, 8), Status.OUTDATED),
        ("OpenSSL 99.0", date(2026, 1, 1), Status.UNKNOWN),
    ],
)
def test_series_is_outdated_from_90_days_before_its_support_ends(series: str, today: date, status: Status) -> None:
    assert judge_support(series, "libssl", today).status == status


def test_every_locked_series_has_an_end_of_support() -> None:
    libssl = next(part for part in parse_lock(LOCK.read_text()) if part.file.startswith("libssl"))
    openssl = ".".join(libssl.specification.partition("=")[2].split(".")[:2])
    for series in (f"Debian {SUITE}", f"Python {PYTHON_MINOR}", f"OpenSSL {openssl}"):
        assert judge_support(series, "", date.min).status == Status.CURRENT


def test_registry_that_lacks_the_pinned_version_does_not_prove_it_up_to_date() -> None:
    pinned = dict.fromkeys(("same", "newer", "older", "missing"), "2")
    findings = judge_versions("lock", pinned, {"same": "2", "newer": "3", "older": "1"}, str.__lt__)
    assert [finding.status for finding in findings] == [Status.CURRENT, Status.OUTDATED, Status.UNKNOWN, Status.UNKNOWN]


@pytest.mark.parametrize(("status", "code"), [(Status.CURRENT, 0), (Status.UNKNOWN, 1), (Status.OUTDATED, 2)])
def test_exit_code_is_zero_only_if_every_pin_is_known_to_be_up_to_date(status: Status, code: int) -> None:
    assert choose_exit_code([Finding(Status.CURRENT, "a", ""), Finding(status, "b", "")]) == code


@pytest.mark.parametrize(("reachable", "status"), [(True, Status.OUTDATED), (False, Status.UNKNOWN)])
def test_pip_result_counts_only_if_every_index_responds(
    reachable: bool, status: Status, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with zipfile.ZipFile(tmp_path / "my_part-1.10-py3-none-any.whl", "w") as wheel:
        wheel.writestr("my_part-1.10.dist-info/METADATA", "Metadata-Version: 2.1\nName: my_part\nVersion: 1.10\n")
        wheel.writestr("my_part-1.10.dist-info/WHEEL", "Wheel-Version: 1.0\n")
    for name in [name for name in os.environ if name.startswith("PIP_") or name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    index = tmp_path.as_uri() if reachable else f"http://127.0.0.1:{free_port()}"
    settings = {"CONFIG_FILE": os.devnull, "FIND_LINKS": str(tmp_path), "INDEX_URL": index, "RETRIES": "1"}
    for name, value in (settings | {"NO_CACHE_DIR": "1"}).items():
        monkeypatch.setenv(f"PIP_{name}", value)

    assert [finding.status for finding in check_python_packages("lock", ["My-Part==1.9"])] == [status]
