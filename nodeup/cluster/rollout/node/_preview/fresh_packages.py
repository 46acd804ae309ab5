"""Check that the package sources still have the packages that a new machine installs.

The package index is downloaded into a temporary directory, so the machine's own index and locks are not touched.
"""

from __future__ import annotations

import re
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from datetime import timedelta
from pathlib import Path

from agents.errors import AgentError, DeadlineError
from agents.host.distribution import DistributionFamily
from agents.host.protocol import CommandResult, Host
from nodeup.cluster.rollout.objects._internal.fresh_machine import FreshFinding
from nodeup.planners._internal.operator_text import is_mentioned_by_operator
from nodeup.planners.context import PlanContext
from nodeup.resources.package import AptSource, Package
from nodeup.session.model import NodeSession

_FIX = "add the package to its repository again, or correct the spec and run kops update cluster --yes"
#: Signs that a hook or a file asset provides packages, or adds a source of them.
_OTHER_SOURCES = r"sources\.list|add-apt-repository|yum\.repos\.d|config-manager|\.(deb|rpm)\b"
#: Packages that add a repository, such as epel-release.
_REPOSITORY_PACKAGE = re.compile(r"-(release|repos?|keyring)\b")
#: The hooks of `apt-get update` would rewrite the machine's own files, such as the database of command-not-found.
_APT_SETTINGS = """\
#clear APT::Update::Pre-Invoke;
#clear APT::Update::Post-Invoke;
#clear APT::Update::Post-Invoke-Success;
#clear APT::Update::Post-Invoke-Stats;
#clear AptCli::Hooks;
Dir::State::Lists "{directory}/lists";
Dir::State::status "/dev/null";
Dir::Cache "{directory}";
Acquire::Languages "none";
Acquire::IndexTargets::deb::DEP-11::DefaultEnabled "false";
Acquire::IndexTargets::deb::CNF::DefaultEnabled "false";
Acquire::IndexTargets::deb::Contents-deb::DefaultEnabled "false";
Acquire::IndexTargets::deb-src::Sources::DefaultEnabled "false";
Acquire::Retries "0";
"""
_APT_MISSING = re.compile(
    r"^E: (?:Unable to locate package (\S+)|Package '(\S+)' has no installation candidate"
    r"|Version '\S+' for '(\S+)' was not found)",
    re.MULTILINE,
)

Run = Callable[[Sequence[str]], CommandResult]


def check_packages(session: NodeSession, context: PlanContext, deadline: float) -> Iterator[FreshFinding]:
    """Yield the packages that no source has, or the reason that this is unknown. `deadline` is a monotonic time."""
    if session.left_out:  # The target is a directory, which has no package manager.
        return

    def run(argv: Sequence[str]) -> CommandResult:
        if (remaining := deadline - time.monotonic()) <= 0:
            raise DeadlineError("timed out reading the package index")
        return session.host.run(argv, timeout=timedelta(seconds=remaining))

    is_debian = session.facts.distribution.family is DistributionFamily.DEB
    # The running kernel may be newer than that of a new machine, which then needs other modules.
    kernel = f"-{session.facts.kernel_release}"
    names = [item.name for item in session.planned if isinstance(item, Package) and not item.name.endswith(kernel)]
    try:
        names = [name for name in names if not _is_in_machine_image(session.host, run, name, is_debian=is_debian)]
        if not names:
            return
        # /tmp may be in memory.
        with tempfile.TemporaryDirectory(prefix="nodeup-packages-", dir="/var/tmp") as directory:
            missing = (find_missing_debs if is_debian else find_missing_rpms)(run, names, Path(directory))
        is_doubtful = missing and _may_get_other_sources(session, context, set(names) - set(missing))
    except (AgentError, OSError) as error:
        yield FreshFinding(cause=f"packages: {error}")
        return
    for name in missing:
        if is_doubtful:
            yield FreshFinding(cause=f"package {name}: it is not in this node's sources, but the spec adds others")
        else:
            yield FreshFinding(cause=f"package {name} is not in any package source", fix=_FIX)


def find_missing_debs(run: Run, names: Sequence[str], directory: Path) -> list[str]:
    """Return the names that apt could not install on an empty machine. Raise AgentError if that is unknown."""
    directory.chmod(0o755)  # apt downloads as the user _apt.
    (directory / "lists/partial").mkdir(parents=True)
    settings = directory / "apt.conf"
    settings.write_text(_APT_SETTINGS.format(directory=directory))
    apt = ("apt-get", "--quiet", "--config-file", str(settings))
    update = run([*apt, "update"])
    install = run([*apt, "install", "--simulate", "--no-install-recommends", "--", *names])
    missing = sorted({"".join(match) for match in _APT_MISSING.findall(install.stderr)})
    # apt exits with 0 if it cannot connect to a source.
    if missing and (not update.ok or "Failed to fetch" in update.stderr):
        raise AgentError(f"cannot look up {', '.join(missing)}, because apt-get update failed: {update.stderr}")
    if not missing and not install.ok:
        raise AgentError(f"apt cannot install {', '.join(names)} together: {install.output_tail}")
    return missing


def find_missing_rpms(run: Run, names: Sequence[str], directory: Path) -> list[str]:
    """Return the names that no repository has or provides. Raise AgentError if that is unknown."""
    options = [f"--setopt={name}={directory}" for name in ("cachedir", "system_cachedir", "logdir", "persistdir")]
    dnf = ("dnf", "--quiet", "--assumeyes", *options, "--setopt=*.skip_if_unavailable=False", "repoquery")

    def query(*arguments: str) -> list[str]:
        return run([*dnf, "--queryformat=%{name}\n", *arguments]).require_success().stdout.split()

    # A query cannot resolve a group, a file or a URL.
    plain = [name for name in names if not re.search("[@/]", name)]
    found = query(*plain) if plain else []
    return [name for name in plain if name not in found and not query(name) and not query("--whatprovides", name)]


def _is_in_machine_image(host: Host, run: Run, name: str, *, is_debian: bool) -> bool:
    """Return True if a package was installed before the first boot, which wrote the machine ID."""
    if (first_boot := host.stat("/etc/machine-id")) is None:
        return False
    if is_debian:
        lists = (host.stat(f"/var/lib/dpkg/info/{name}{suffix}.list") for suffix in ("", ":amd64", ":arm64"))
        return any(item is not None and item.mtime_ns < first_boot.mtime_ns for item in lists)
    seconds = run(["rpm", "-q", "--whatprovides", "--queryformat", "%{INSTALLTIME}\n", name]).stdout.partition("\n")[0]
    return seconds.isdecimal() and int(seconds) * 10**9 < first_boot.mtime_ns


def _may_get_other_sources(session: NodeSession, context: PlanContext, available: set[str]) -> bool:
    """Return True if a new machine may have a source of packages that this node does not have yet."""
    sources: list[AptSource | Package] = [item for item in session.planned if isinstance(item, AptSource)]
    sources += [Package(name=name) for name in available if _REPOSITORY_PACKAGE.search(name)]
    is_pending = any(source.read(session.host, session.context) is None for source in sources)
    return is_pending or is_mentioned_by_operator(context, _OTHER_SOURCES)
