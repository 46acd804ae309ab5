"""Compare the release in KOPS_BASE_URL with the installed kops."""

import pytest

from nodeup.cluster.kops_base_url import check_base_url


@pytest.mark.parametrize(
    ("release", "warns"), [("1.37.0", False), ("v1.37.0", False), ("1.37.0-alpha.1", True), ("1.38.0", True)]
)
def test_any_other_release_than_the_installed_one_is_reported(release, warns, tmp_path):
    (tmp_path / "kops").write_text("#!/bin/sh\necho 1.37.0\n")
    (tmp_path / "kops").chmod(0o755)
    environment = {"PATH": str(tmp_path), "KOPS_BASE_URL": f"https://example.com/{release}/"}

    assert bool(check_base_url([], "", environment)) is warns
