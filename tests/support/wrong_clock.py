"""Run a manager with a skewed wall clock, through a small LD_PRELOAD library.

Monotonic clocks, etcd and the test process are not affected.
"""

from __future__ import annotations

import shutil
import subprocess
from datetime import timedelta
from pathlib import Path

import pytest

from tests.support.managers import ManagerGroup

SHIM = """
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <sys/time.h>
#include <time.h>

static long moved(void) {
    const char *text = getenv("TEST_CLOCK_SECONDS");
    return text ? atol(text) : 0;
}

int clock_gettime(clockid_t id, struct timespec *ts) {
    static int (*real)(clockid_t, struct timespec *);
    if (!real) real = dlsym(RTLD_NEXT, "clock_gettime");
    int rc = real(id, ts);
    if (!rc && (id == CLOCK_REALTIME || id == CLOCK_REALTIME_COARSE)) ts->tv_sec += moved();
    return rc;
}

int gettimeofday(struct timeval *restrict tv, void *restrict tz) {
    struct timespec ts;
    int rc = clock_gettime(CLOCK_REALTIME, &ts);
    if (!rc && tv) { tv->tv_sec = ts.tv_sec; tv->tv_usec = ts.tv_nsec / 1000; }
    return rc;
}

time_t time(time_t *out) {
    struct timespec ts;
    clock_gettime(CLOCK_REALTIME, &ts);
    if (out) *out = ts.tv_sec;
    return ts.tv_sec;
}
"""


def clock_library(directory: Path) -> Path:
    """Compile the library and return its path. Skip the test if there is no C compiler."""
    compiler = shutil.which("gcc") or shutil.which("cc")
    if compiler is None:
        pytest.skip("needs a C compiler to skew a process's clock")
    (directory / "clock.c").write_text(SHIM)
    library = directory / "clock.so"
    subprocess.run(
        [compiler, "-shared", "-fPIC", "-O1", "-o", str(library), str(directory / "clock.c"), "-ldl"], check=True
    )
    return library


def start_with_clock(group: ManagerGroup, name: str, shim: Path, wrong: timedelta) -> None:
    """Start one manager whose wall clock is offset by `wrong`."""
    usual = group.environment
    group.environment = {
        **group.environment,
        "LD_PRELOAD": str(shim),
        "TEST_CLOCK_SECONDS": str(int(wrong.total_seconds())),
    }
    group.start(name)
    group.environment = usual
