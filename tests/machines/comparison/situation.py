"""The parts of a row in the table of awkward situations."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum

#: An entry of the instance group's configuration, with the field names that kops writes.
Entry = Mapping[str, object]


class Outcome(Enum):
    """The state in which a boot settles."""

    FINISHES = "the kubelet and containerd run, and nodeup's unit has ended"
    RETRIES = "the kubelet and containerd run, but nodeup's unit has not ended"
    BLOCKED = "the kubelet or containerd does not run"


@dataclass(frozen=True, slots=True, kw_only=True)
class Deb:
    """An empty Debian package in the machine's repository."""

    name: str
    #: Additional lines of the control file.
    control: str = ""
    #: Shell commands that configure the package.
    postinst: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Situation:
    """An awkward machine or specification, with the evidence that a boot has met it."""

    name: str

    # The specification.
    packages: tuple[str, ...] = ()
    hooks: tuple[Entry, ...] = ()
    file_assets: tuple[Entry, ...] = ()
    #: The machine gets a blank disk for each device.
    volume_mounts: tuple[Entry, ...] = ()
    #: Other fields of the configuration, as dotted paths.
    settings: Entry = field(default_factory=dict)

    # The machine.
    repository: tuple[Deb, ...] = ()
    #: Files of the image. Those that start with "#!" are executable.
    files: Mapping[str, str] = field(default_factory=dict)
    #: Shell commands that run before nodeup is installed.
    prepare: str = ""

    # The evidence.
    #: A shell command that must succeed after the boot with either program.
    check: str = "true"
    #: A pattern that upstream's log must contain.
    upstream_logs: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Boot:
    """Situations that share a machine. Each of them alone leads to the same outcome with upstream."""

    name: str
    upstream: Outcome
    situations: tuple[Situation, ...]
    #: If True, the outcome and the evidence must also hold after a reboot.
    reboots: bool = False
