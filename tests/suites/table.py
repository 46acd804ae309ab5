"""The test suites, and the skips that are expected in them.

Every test belongs to exactly one suite: the first one in `SUITES` for which it has all markers.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Suite:
    """A set of tests that `pytest --suite NAME` selects."""

    name: str
    markers: tuple[str, ...]
    #: The groups in `programs.py` that are downloaded before the tests start.
    programs: tuple[str, ...] = ()
    #: Why CI does not run the suite. If this is empty, CI fails unless the suite ran. `steps.py` gives each test of the
    #: other suites to the release check or to the long run.
    omitted_because: str = ""
    #: If true, the tests need no real disk and measure no speed, so they run with the settings that save CPU time.
    is_frugal: bool = False

    @property
    def target(self) -> str:
        """The make target that runs the suite."""
        return f"test-{self.name}"


_SLOW = "takes too long"

SUITES = (
    Suite("compat", ("compat",), is_frugal=True),
    Suite("upstream", ("upstream",), ("debian-etcd", "kubernetes"), "needs the real kops or upstream's agents"),
    Suite("vm", ("vm",), (), "emulates whole machines, which takes too long"),
    Suite("release", ("release",), (), "builds the release twice, for both architectures"),
    Suite("slow-machines", ("slow", "machine"), ("older-etcd",), _SLOW),
    Suite("slow", ("slow",), ("debian-etcd", "kubernetes", "patroni", "tools"), _SLOW),
    Suite("aws", ("aws",)),
    Suite("conformance", ("conformance",), is_frugal=True),
    Suite("machines", ("machine",)),
    Suite("api-server", ("kubernetes",), ("kubernetes",), is_frugal=True),
    Suite("tools", ("tools",), ("tools",)),
    Suite("root", ("root",)),
    Suite("etcd", ("etcd",), ("older-etcd",), is_frugal=True),
    Suite("extended", ("extended",), is_frugal=True),
    Suite("unit", (), is_frugal=True),
)

#: Maps a pattern for a skip's message to the reason that no target can provide what the test needs.
#: With `--strict-skips`, any other skip fails the run.
EXPECTED_SKIPS = {
    "TEST_CEPH_IMAGE": "a real Ceph needs a container engine, and none runs on this machine",
    "TEST_STORE_URL": "a real bucket needs a cloud account (TEST_STORE_URL)",
    "TEST_OPENSTACK": "a real OpenStack needs a cloud account (TEST_OPENSTACK)",
    "^set KOPS_STATE_STORES": "the state stores that kops wrote are not in this repository (KOPS_STATE_STORES)",
    "ADDON_IMAGES": "the images of kops' addons are not in this repository (ADDON_IMAGES)",
    r"^etcd 3\.[67]\S* not found": "neither Debian nor conda-forge packages etcd 3.6 or 3.7",
    "needs CAP_SYS_RESOURCE": "growing a mounted ext4 needs CAP_SYS_RESOURCE, which this machine withholds",
    "^this (machine|kernel) (cannot listen|has only loopback|has no scheduler)": (
        "this machine lacks IPv6, a network interface or scheduler autogroups"
    ),
    "^BusyBox's test -x": "BusyBox cannot detect a noexec mount",
}


def find_suite(markers: Collection[str]) -> Suite:
    """Return the suite of a test that has these markers."""
    return next(suite for suite in SUITES if all(marker in markers for marker in suite.markers))


def explain_skip(message: str) -> str | None:
    """Return the reason that a skip with this message is expected, or None if it is unexpected."""
    return next((reason for pattern, reason in EXPECTED_SKIPS.items() if re.search(pattern, message)), None)
