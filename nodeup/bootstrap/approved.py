"""The configurations that a rollout or root has approved for this machine. They take precedence over user data.

Only root can read these files:

    rollout/approved.json    the configuration that passed the health gate of a rollout, or that root accepted
    rollout/trial.json       the configuration that a rollout is trying, which is valid for a single boot

The files are separate from the saved copy in `nodeup.bootstrap.state`, which always matches user data, so that an
earlier release of nodeup can still boot the machine.
"""

from __future__ import annotations

from dataclasses import dataclass

from agents.codec.versioned_json import dump_versioned_json, load_versioned_json
from agents.errors import NotFoundError, SpecError, VerificationError
from agents.host.protocol import Host
from nodeup.bootstrap.config_document import ConfigDocument
from nodeup.bootstrap.messages import NodeConfig
from nodeup.paths import STATE_DIRECTORY

ROLLOUT_DIRECTORY = f"{STATE_DIRECTORY}/rollout"
APPROVED_FILE = f"{ROLLOUT_DIRECTORY}/approved.json"
TRIAL_FILE = f"{ROLLOUT_DIRECTORY}/trial.json"
#: The `boot_id` of a trial that continues after a requested reboot.
NEXT_BOOT = "next"
_KIND = "ApprovedConfiguration"


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfigOrigin:
    """The configuration that user data selects. An approval ends when this value changes."""

    cluster: str
    instance_group: str
    #: NodeupConfigHash, or else the hash of the machine's local configuration file, or else "".
    config_hash: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Approval:
    """A configuration that replaces the one that user data selects."""

    origin: ConfigOrigin
    config: NodeConfig
    #: The ID of the task that delivered the configuration.
    task: str = ""
    #: The boot during which a trial is valid, or `NEXT_BOOT`. It is "" if the configuration is not on trial.
    boot_id: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Document(ConfigDocument):
    origin: ConfigOrigin
    task: str = ""
    boot_id: str = ""


def write_approval(host: Host, path: str, approval: Approval) -> None:
    """Atomically replace `APPROVED_FILE` or `TRIAL_FILE`."""
    document = _Document.from_config(
        approval.config, origin=approval.origin, task=approval.task, boot_id=approval.boot_id
    )
    host.make_directory(ROLLOUT_DIRECTORY, mode=0o700)
    host.write(path, dump_versioned_json(_KIND, document), mode=0o600)


def read_approval(host: Host, path: str) -> Approval | None:
    """Return the content of `APPROVED_FILE` or `TRIAL_FILE`, or None if the file does not exist.

    Raises:
        VerificationError: If the file is corrupt. Ignoring the file could downgrade Kubernetes on this machine.
    """
    try:
        document = load_versioned_json(_KIND, _Document, host.read(path), where=path)
    except NotFoundError:
        return None
    except SpecError:
        # Use `from None`, because the chained exception could quote a secret.
        raise VerificationError(
            f"{path} is corrupt, so the configuration that a rollout approved for this machine is unknown",
            code="approved-config",
            hint="run `nodeup apply --accept-stored-config`, or delete the file to return to user data",
        ) from None
    return Approval(origin=document.origin, config=document.to_config(), task=document.task, boot_id=document.boot_id)
