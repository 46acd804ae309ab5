"""The description of one kubelet setting. No I/O."""

from __future__ import annotations

from enum import Enum, auto
from typing import NamedTuple


class Type(Enum):
    """The type of a kops field. Each value is that of the `FlagKind` which formats it."""

    TEXT = "text"
    BOOLEAN = "boolean"
    NUMBER = "number"
    DURATION = "duration"
    LIST = "list"
    MAP = "map"


class OnChange(Enum):
    """What a rollout does on a running node if the setting changes."""

    #: The kubelet restarts, and the pods keep running. State a source for that.
    RESTART = auto()
    #: Like RESTART, unless a rule of the rollout's preview objects to the values. The setting must have such a rule.
    BY_RULE = auto()
    #: The node is drained. Choose this if the effect on running pods is unknown.
    DRAIN = auto()
    #: The node is drained and rebooted, because processes or the kernel keep the old value.
    REBOOT = auto()


class InFile(Enum):
    """When a setting is written to kubelet.conf."""

    NEVER = auto()
    #: Also if it is false, 0 or "", because the kubelet's default differs from that.
    IF_SET = auto()
    #: Unless it is unset, false, 0 or empty.
    IF_NONZERO = auto()
    #: For durations that Go's encoder always prints. An unset one is "0s", which selects the kubelet's default.
    ALWAYS = auto()
    #: `nodeup.render.kubelet_config` has code for it, because the file's format or default differs from kops'.
    CUSTOM = auto()


class Gate(NamedTuple):
    """A feature gate that a setting requires."""

    name: str
    #: The Kubernetes 1.x minor version from which the gate is enabled by default.
    default_since: int


class Setting(NamedTuple):
    """One field of kops' KubeletConfigSpec. Unlike a dataclass, a named tuple does not slow down nodeup's start."""

    field: str
    type: Type
    on_change: OnChange

    #: The flag without its dashes, or "" if the setting is not passed as a flag.
    flag: str = ""
    #: The flag is omitted if it has this value. If None, every value is passed.
    omit: str | None = None
    #: False if the field is not a pointer in kops, so that an unset number counts as 0.
    optional: bool = True
    file: InFile = InFile.NEVER
    #: The dotted path in kubelet.conf, if it differs from `field`.
    key: str = ""
    #: The flag that kops passed up to 1.35, before it moved the setting to kubelet.conf.
    former_flag: str = ""

    #: The Kubernetes 1.x minor version that added the setting. Older kubelets ignore it in kubelet.conf.
    added_in: int = 0
    #: The first minor version known to exit if it is given the flag. None if every version accepts the flag.
    removed_in: int | None = None
    #: None if the setting needs no feature gate.
    gate: Gate | None = None

    #: The kubelet's default, as messages show it. A change between unset and this value needs no reboot, and a duration
    #: with this value needs no feature gate.
    default: str = ""
    #: The strings that the kubelet accepts, if it accepts only some.
    choices: tuple[str, ...] = ()
    #: The minimum and maximum that the kubelet accepts. None if the number has no limits of its own.
    limits: tuple[int, int] | None = None
    #: The advice for existing nodes, if the setting has an effect only when a node registers.
    #: Source: Kubernetes pkg/kubelet/kubelet_node_status.go.
    registration_advice: str = ""

    @property
    def file_key(self) -> str:
        """The dotted path in kubelet.conf."""
        return self.key or self.field
