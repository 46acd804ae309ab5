"""Install nodeup's systemd unit, which configures the node on every boot (`--install-systemd-unit`).

The user-data script calls this as its last step. The unit is started without waiting, so it keeps running after the
script exits.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from pathlib import Path

from agents.clock import Clock
from agents.errors import DeadlineError, SpecError, TransientError
from agents.host import strict_paths
from agents.host.distribution import Distribution, get_release
from agents.host.protocol import Host
from agents.waiting import delays_within, retry
from nodeup.render.systemd_unit import quote_environment_value

log = logging.getLogger(__name__)

#: The same unit and file names as upstream, because the kops documentation uses them and operators know them.
UNIT = "kops-configuration.service"

ENVIRONMENT_FILE = "/etc/sysconfig/kops-configuration"
_SYSTEMCTL_TIMEOUT = timedelta(seconds=30)

#: Time limit for retrying the installation. systemd can be too busy to respond during a first boot, but not for this
#: long.
_RETRY_TIMEOUT = timedelta(minutes=10)

_RETRY_DELAY = timedelta(seconds=5)

#: Unit settings that restart nodeup on failure, except after an invalid command line (exit code 3) or if a hold file
#: blocks changes (exit code 4). nodeup retries all other errors without exiting.
_RESTART = """\
Restart=on-failure
RestartSec=5s
RestartPreventExitStatus=3 4
"""

#: Environment variables to copy from user data into the unit's environment, as (trigger variable, variables to copy)
#: pairs. The variables are copied only if the trigger variable is set.
_FORWARDED_VARIABLES: tuple[tuple[str, tuple[str, ...]], ...] = (
    ("AWS_REGION", ("AWS_REGION",)),
    ("AZURE_ENVIRONMENT", ("AZURE_ENVIRONMENT",)),
    # Up to kops 1.35.0, azureblob:// URLs do not contain the storage account.
    ("AZURE_STORAGE_ACCOUNT", ("AZURE_STORAGE_ACCOUNT",)),
    ("OSS_REGION", ("OSS_REGION",)),
    ("S3_ENDPOINT", ("S3_ENDPOINT", "S3_REGION", "S3_ACCESS_KEY_ID", "S3_SECRET_ACCESS_KEY")),
    (
        "OS_AUTH_URL",
        (
            "OS_TENANT_ID",
            "OS_TENANT_NAME",
            "OS_PROJECT_ID",
            "OS_PROJECT_NAME",
            "OS_PROJECT_DOMAIN_NAME",
            "OS_PROJECT_DOMAIN_ID",
            "OS_DOMAIN_NAME",
            "OS_DOMAIN_ID",
            "OS_USERNAME",
            "OS_PASSWORD",
            "OS_AUTH_URL",
            "OS_REGION_NAME",
            "OS_APPLICATION_CREDENTIAL_ID",
            "OS_APPLICATION_CREDENTIAL_SECRET",
            "KOPS_OS_TLS_INSECURE_SKIP_VERIFY",
        ),
    ),
    # Only upstream nodeup reads the following variables, for upstream protokube. They are kept in case the machine is
    # switched back to upstream.
    ("DIGITALOCEAN_ACCESS_TOKEN", ("DIGITALOCEAN_ACCESS_TOKEN",)),
    ("GOSSIP_DNS_CONN_LIMIT", ("GOSSIP_DNS_CONN_LIMIT",)),
    ("HCLOUD_TOKEN", ("HCLOUD_TOKEN",)),
    ("SCW_SECRET_KEY", ("SCW_ACCESS_KEY", "SCW_SECRET_KEY", "SCW_DEFAULT_PROJECT_ID")),
)

#: Options that name a file or directory.
_PATH_OPTIONS = frozenset({"conf", "cache", "facts"})


def render_environment_file(environment: Mapping[str, str]) -> str:
    """Return the unit's environment file as sorted KEY=value lines, with values quoted if systemd requires it."""
    lines: list[str] = []
    for condition, names in _FORWARDED_VARIABLES:
        if environment.get(condition):
            lines.extend(f"{name}={_quote_if_needed(environment.get(name, ''))}" for name in names)
    return "".join(f"{line}\n" for line in sorted(lines))


def render_nodeup_unit(command: Sequence[str], *, restarts: bool = True) -> str:
    """Return the content of nodeup's unit file.

    Unlike upstream's unit, this unit waits for the network and does not fail if the image has no /etc/environment. It
    also restarts nodeup after a crash, because nothing else would run nodeup before the next boot. nodeup itself
    retries transient errors.
    """
    return f"""\
[Unit]
Description=Run kOps bootstrap (nodeup)
Documentation=https://github.com/kubernetes/kops
Wants=network-online.target
After=network-online.target

[Service]
EnvironmentFile=-{ENVIRONMENT_FILE}
EnvironmentFile=-/etc/environment
ExecStart={" ".join(_escape_exec_argument(arg) for arg in command)}
Type=oneshot
KillMode=mixed
OOMScoreAdjust=-900
{_RESTART if restarts else ""}
[Install]
WantedBy=multi-user.target
"""


def build_exec_command(argv: Sequence[str], environment: Mapping[str, str]) -> tuple[str, ...]:
    """Return the command that runs this executable with the same arguments, minus `--install-systemd-unit`.

    Relative paths are made absolute, because the unit runs in "/".
    """
    program = environment.get("NODE_AGENTS_EXECUTABLE") or argv[0]
    path = Path(program).resolve()
    if not strict_paths.is_file(path) or not os.access(path, os.X_OK):
        raise SpecError(
            f"cannot create the systemd unit: {path} is not an executable file", hint="run nodeup by its full path"
        )
    args = [arg for arg in argv[1:] if arg.lstrip("-").split("=")[0] != "install-systemd-unit"]
    return (
        str(path),
        *(make_path_absolute(arg, previous_arg) for arg, previous_arg in zip(args, ("", *args), strict=False)),
    )


def build_unit_argv(argv: Sequence[str], conf: str, *, bundle: bool = False) -> tuple[str, ...]:
    """Convert the arguments of `nodeup install` to the arguments that the unit runs nodeup with.

    The unit uses upstream's syntax, without a subcommand, in which nodeup retries the apply until it succeeds.

    Args:
        argv: The command line. It is returned unchanged if it does not contain `install`.
        conf: Location of the boot configuration, added if `argv` has no `--conf`. Without it, nodeup would only print
            its usage.
        bundle: Whether the node is configured from a bundle.
    """
    if "install" not in argv:
        return tuple(argv)
    # In upstream's syntax, -v takes the next argument as the log level.
    args = ["--verbose" if arg == "-v" else arg for arg in argv]
    args.remove("install")
    has_conf = any(arg.startswith("-") and arg.lstrip("-").partition("=")[0] == "conf" for arg in args)
    return (
        *args,
        *(("--bundle",) if bundle and "--bundle" not in args else ()),
        *(() if has_conf else (f"--conf={conf}",)),
    )


def merge_unit_environment(environment: Mapping[str, str], former: Mapping[str, str]) -> dict[str, str]:
    """Return the operator's environment, with missing variables filled in from the unit's environment (`former`).

    Each group of credentials comes from a single source, because a mix of two users' credentials would fail to
    authenticate.
    """
    from_shell = set[str]()
    from_unit = set[str]()
    for condition, names in _FORWARDED_VARIABLES:
        if environment.get(condition):
            # If the operator's shell sets only an endpoint and no credentials, keep the unit's credentials. The
            # endpoint is assumed to be another URL for the same account.
            from_shell.update(names if any(environment.get(name) for name in names if name != condition) else ())
        elif former.get(condition):
            from_unit.update(names)
    return {name: value for name, value in former.items() if name not in from_shell} | {
        name: value for name, value in environment.items() if name not in from_unit
    }


def install(host: Host, distribution: Distribution, command: Sequence[str], environment: Mapping[str, str]) -> None:
    """Write the environment file and the unit file, then enable the unit and start it without waiting."""
    host.write(ENVIRONMENT_FILE, render_environment_file(environment).encode(), mode=0o600)
    host.write(
        f"{distribution.unit_directory}/{UNIT}",
        render_nodeup_unit(command, restarts=not get_release(distribution.id).has_old_systemd).encode(),
        mode=0o644,
    )
    # `systemctl enable` also makes systemd reload its unit files.
    for arguments in (("enable", UNIT), ("restart", "--no-block", UNIT)):
        host.run(["systemctl", *arguments], timeout=_SYSTEMCTL_TIMEOUT).require_success()


def retry_install(attempt: Callable[[], None], clock: Clock) -> None:
    """Retry an installation that fails with a transient error.

    User data runs only once, so nothing else would retry the installation.
    """
    retry(
        attempt,
        on=(TransientError, DeadlineError),
        delays=delays_within(clock, _RETRY_TIMEOUT, _RETRY_DELAY),
        sleep=clock.sleep,
        on_wait=lambda error: log.warning("cannot install %s, retrying: %s", UNIT, error),
    )


def make_path_absolute(arg: str, previous_arg: str) -> str:
    """Return a command-line argument with its path, if it has one, made absolute. URLs are left unchanged."""
    name, equals, value = arg.partition("=")
    if equals and name.lstrip("-") in _PATH_OPTIONS and "://" not in value:
        return f"{name}={Path(value).absolute()}"
    if previous_arg.lstrip("-") in _PATH_OPTIONS and "://" not in arg:
        return str(Path(arg).absolute())
    return arg


def _quote_if_needed(value: str) -> str:
    """Quote a value for an environment file if it contains special characters (see systemd.exec(5))."""
    if value and all(character.isalnum() or character in "_-./:@,+=%~" for character in value):
        return value
    return quote_environment_value(value) if value else ""


def _escape_exec_argument(arg: str) -> str:
    """Escape and quote an argument for `ExecStart=`, in which % and $ are special characters."""
    text = arg.replace("%", "%%").replace("$", "$$")
    if text and not any(character.isspace() or character in "\"'\\;" for character in text):
        return text
    escaped = text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n").replace("\r", "\\r")
    return f'"{escaped}"'
