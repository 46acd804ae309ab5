"""Download and build what the tests with booted machines need, so that CI can do it while other tests run.

    python -m tests.machines.prepare        needs root

This step is optional, because each test also creates what it does not find in the cache. It omits the executable,
which CI builds as an ordinary user. `--executable-directory` only prints where the tests expect that file.
"""

from __future__ import annotations

import sys

from tests.kubernetes.assets import CONTAINERD, LIBRARIES, PROXY, RUNTIME, unpack_debian_packages
from tests.kubernetes.programs import older_kubernetes_programs, stand_ins
from tests.machines.conftest import get_executable_directory
from tests.machines.harness.rootfs import SERVER, debian_tree


def main() -> None:
    """Fill the cache."""
    print(debian_tree())
    print(debian_tree(SERVER))
    print(stand_ins())  # This also downloads Kubernetes.
    print(older_kubernetes_programs())
    for packages in (CONTAINERD, RUNTIME, LIBRARIES, PROXY):
        print(unpack_debian_packages(*packages))


if __name__ == "__main__":
    if sys.argv[1:] == ["--executable-directory"]:
        print(get_executable_directory())
    else:
        main()
