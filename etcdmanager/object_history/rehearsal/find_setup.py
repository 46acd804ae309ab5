"""Find the manifests and binaries of the components that a rehearsal runs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from agents.errors import NotFoundError, SpecError
from agents.host import strict_paths
from agents.host.os_errors import translate_os_errors
from agents.host.user_files import read_user_file
from etcdmanager.object_history.apiserver.locate import MANIFEST, find_component_binary, find_etcd
from etcdmanager.object_history.apiserver.static_pod import PROGRAM, ComponentContainer, parse_component

if TYPE_CHECKING:
    from etcdmanager.object_history.rehearsal.run import RehearsalSetup


PROGRAMS = (PROGRAM, "kube-controller-manager", "kube-scheduler")


def find_setup(
    manifests: Sequence[str], given: Mapping[str, str], *, root: str | None, etcd_directories: Sequence[str]
) -> RehearsalSetup:
    """Read the static pod manifests and find the binaries. `given` has the path, if specified, of each program."""
    from etcdmanager.object_history.rehearsal.run import Component, RehearsalSetup

    containers = {container.program: container for container in map(_read_manifest, manifests)}
    if PROGRAM not in containers:
        containers[PROGRAM] = _read_manifest(str(MANIFEST))
    if unused := [program for program in PROGRAMS if given[program] and program not in containers]:
        raise SpecError(f"--{unused[0]} needs a --manifest that runs {unused[0]}", code="usage")
    if root is not None and not strict_paths.is_dir(Path(root)):
        raise NotFoundError(f"--root: {root} is not a directory")
    components = {
        program: Component(container=container, binary=find_component_binary(container, given[program]))
        for program, container in containers.items()
    }
    return RehearsalSetup(
        api_server=components.pop(PROGRAM),
        others=tuple(components.values()),
        etcd=find_etcd(etcd_directories),
        replacements=None if root is None else Path(root).absolute(),
    )


def _read_manifest(path: str) -> ComponentContainer:
    with translate_os_errors("read", path):
        return parse_component(read_user_file(Path(path)), PROGRAMS, where=path)
