"""Setup that all nodeup subcommands share.

`open_session` turns command-line options into the node's specification, facts, plan and dependency graph, and the
context in which the resources are read and applied.
"""

from __future__ import annotations

import logging
import random
from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING

from agents.clock import Clock, SystemClock
from agents.codec.documents import as_mapping, load_yaml
from agents.errors import AgentError, NotFoundError, SpecError, TransientError
from agents.host.local import LocalHost
from agents.host.protocol import Host
from agents.host.rooted import RootedHost
from agents.service.status import WaitingEntry
from nodeup._takeover import query_facts, read_worker_config, request_worker_config
from nodeup.approval import ConfigSource, load_chosen_config
from nodeup.assets.architecture_check import make_architecture_check
from nodeup.assets.cache import CACHE_DIRECTORY, AssetCache
from nodeup.assets.proxies import with_default_proxy
from nodeup.assets.registry_access import build_registry_access
from nodeup.assets.transport import DownloadTransport
from nodeup.bootstrap.approved import Approval
from nodeup.bootstrap.failure import BootstrapFailure
from nodeup.bootstrap.messages import NodeConfig
from nodeup.bootstrap.retry_loop import BootstrapDependencies
from nodeup.bootstrap.state import CONFIG_COPY
from nodeup.bootstrap.tokens import IdentitySources, create_authenticator
from nodeup.bootstrap.worker import WorkerBootstrap
from nodeup.bundle.installed import InstalledBundle, open_installed_bundle
from nodeup.certificates.consumers import find_containers_to_restart
from nodeup.certificates.inventory import find_certificate_locations
from nodeup.engine.graph import StepGraph, build_graph
from nodeup.engine.installed_certificates import build_certificate_finder
from nodeup.engine.journal import ActionJournal, DigestCache
from nodeup.engine.ownership import plan_obsolete_reverts, read_manifest, split_externally_modified
from nodeup.engine.renderable import select_renderable
from nodeup.engine.superseded import find_superseded_pods, guard_etcd_takeover
from nodeup.facts.capacity import add_capacity_facts
from nodeup.facts.document import ProvidedFacts
from nodeup.facts.facts import Facts
from nodeup.facts.machine_identity import read_hostname
from nodeup.facts.observe import NETWORK_FACTS, gather_facts
from nodeup.facts.sources import (
    build_ipv6_prefix_finder,
    build_lifecycle_completer,
    fetch_facts,
    read_cached_facts,
    read_facts_file,
)
from nodeup.load import FIX_SPEC_HINT, add_default_hint, load_boot_config
from nodeup.planners import build_plan_context, plan
from nodeup.planners.capacity import find_swap_problems
from nodeup.planners.context import PlanContext, Profile
from nodeup.planners.kernel_modules import list_required_modules
from nodeup.planners.named_files import find_unplanned_files
from nodeup.planners.native_agents import (
    find_pending_etcd_address,
    is_etcd_address_missing,
    load_etcd_manifests,
    manager_config_path,
)
from nodeup.planners.read_once import find_planned_read_once_containers
from nodeup.planners.warnings import collect_plan_warnings
from nodeup.resources.asset import Asset
from nodeup.resources.container_restart import ContainerRestarts
from nodeup.resources.kinds import AnyResource
from nodeup.resources.revert import FileRevert, UnitRevert
from nodeup.run_context import EngineContext
from nodeup.spec.boot import BootConfig, CloudProvider, Role
from nodeup.spec.node import NodeSpec

log = logging.getLogger(__name__)

#: Time after boot during which a control-plane node waits to get its previous address back. DHCP and network switches
#: can take minutes.
PREVIOUS_ADDRESS_TIMEOUT = timedelta(minutes=10)

_NO_CONFIG = NodeConfig(content=b"")

if TYPE_CHECKING:
    from nodeup.bootstrap.challenge import ChallengeServer

#: Callback for a retry delay during bootstrap. It receives the reason and the time of the next attempt.
OnWait = Callable[[BootstrapFailure, datetime], None]


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionOptions:
    """The options with which a subcommand opens a session."""

    conf: str
    environment: Mapping[str, str]
    cache: str = CACHE_DIRECTORY
    profile: Profile = Profile.NATIVE
    #: Operate on this directory instead of the machine. No commands are run, so packages, users and running units are
    #: skipped.
    root: Path | None = None
    #: Also install binaries from assets under `root`.
    with_assets: bool = False
    #: A file with the DNS results and cloud metadata that would otherwise be queried over the network.
    facts: Path | None = None
    #: Whether nodeup may query the metadata service and DNS, and cache the responses.
    ask_network: bool = False
    #: Whether the plan removes files and units that nodeup created and that are no longer desired.
    removes: bool = True
    #: Whether to reuse a file's digest from an earlier run if its inode, size and timestamps are unchanged.
    trust_digests: bool = True
    #: Use the content that `bundle apply` copied to the machine instead of `conf`, the state stores and downloads.
    bundle: bool = False
    #: Fail instead of continuing if there are warnings about the plan.
    strict: bool = False
    #: Plan this configuration instead of the machine's own. It is not saved, and not requested from kops-controller.
    candidate: NodeConfig | None = None
    #: A worker's nodeupconfig.yaml, which is used instead of a request to kops-controller.
    node_config: Path | None = None
    #: Even without `ask_network`, query the network for what no apply has saved yet. The responses are not saved.
    asks_if_unsaved: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeSession:
    """A node's desired state, together with the objects needed to inspect and change the machine."""

    host: Host
    clock: Clock
    spec: NodeSpec
    facts: Facts
    graph: StepGraph
    context: EngineContext
    #: Planned resources that cannot be created under a `root` directory. Empty when operating on a real machine.
    left_out: tuple[str, ...]
    #: The complete plan, including the resources that are skipped when the target is a directory.
    planned: tuple[AnyResource, ...] = ()
    #: Files that nodeup wrote and no longer needs, but that were modified since. These files are not removed.
    foreign: tuple[str, ...] = ()
    #: Settings that look wrong, and entries of the specification that are skipped.
    warnings: tuple[str, ...] = ()
    #: The configuration read from the state store, for `apply` to save. None if the saved copy is current or no copy is
    #: needed.
    config_to_save: NodeConfig | None = None
    #: The kernel modules that an apply loads. Empty when operating on a `root` directory.
    kernel_modules: tuple[str, ...] = ()
    #: The configuration that `spec` was built from, without private keys.
    config: NodeConfig = _NO_CONFIG
    #: The approval of `config`, or None if user data selected it or it is a candidate.
    approval: Approval | None = None


def open_host(options: SessionOptions) -> Host:
    """Return the host to operate on, which is the local machine or the `root` directory."""
    return LocalHost() if options.root is None else RootedHost(options.root)


def open_session(
    options: SessionOptions,
    *,
    clock: Clock | None = None,
    transport: DownloadTransport | None = None,
    on_wait: OnWait | None = None,
    on_step_wait: Callable[[str, WaitingEntry | None], None] | None = None,
) -> NodeSession:
    """Load the specification, gather facts and build the plan.

    The machine is not changed, except that network responses are cached if `options.ask_network` is set. `on_wait` is
    called when a request to kops-controller is about to be retried. `on_step_wait` is called when a step waits for
    something on this machine.
    """
    host = open_host(options)
    clock = SystemClock() if clock is None else clock
    is_for_machine = options.ask_network and options.root is None
    seeded, source = _open_config_source(host, options)
    if seeded is not None:
        # With a bundle, the network is used only if the node gets its configuration from kops-controller.
        options = replace(
            options, cache=seeded.cache, ask_network=options.ask_network and source.boot.config_server is not None
        )
    worker = create_bootstrap_client(host, source.boot, options, clock, on_wait)
    get_worker_config = _choose_worker_config_source(host, source.boot, options, clock)
    loaded = load_chosen_config(host, source, worker, candidate=options.candidate, get_worker_config=get_worker_config)
    spec = loaded.spec
    if spec.unknown_fields:
        log.warning(
            "ignoring fields that this version does not recognize: %s (misspelled, or from a newer kops version?)",
            ", ".join(spec.unknown_fields),
        )
    _warn_if_addons_not_applied(spec, options.profile)
    given = _load_facts(options, host, spec)
    manifest = read_manifest(host)
    facts = gather_facts(
        select_host_for_facts(host), given.network, options.environment, given=given.machine, ours=manifest.names
    )
    if options.facts is None:
        facts = add_capacity_facts(facts, host)
    with add_default_hint(FIX_SPEC_HINT):
        plan_context = build_plan_context(spec, facts, options.profile)
        planned = plan(spec, facts, options.profile)
        warnings = _report_plan_warnings(plan_context, planned, options)
    if is_for_machine:
        _check_etcd_address_ready(plan_context, host, clock)
    if options.root is None and options.facts is None:
        _warn_about_missing_files(plan_context, planned, host)
    planned = planned if seeded is None else seeded.replace_image_pulls(planned)
    resources, left_out = _filter_for_host(planned, options, facts)
    assets = tuple(Asset(key=source.key, url=source.urls[0]) for source in plan_context.catalog.sources)
    digests = DigestCache(host, trusting=options.trust_digests)
    context = EngineContext(
        distribution=facts.distribution,
        clock=clock,
        assets=AssetCache(
            host,
            options.cache,
            plan_context.catalog.sources,
            digest=digests.digest,
            transport=transport or _build_transport(spec, plan_context, options, offline=seeded is not None),
            image_archives={} if seeded is None else seeded.image_archives(),
        ),
        digests=digests,
        journal=ActionJournal(host),
        keysets=spec.keysets,
        check_program=make_architecture_check(host, facts.architecture),
        find_in_place=build_certificate_finder(host, planned),
        addresses=tuple(address for interface in facts.interfaces for address in interface.addresses),
        obtain=worker.request_certificates,
        on_wait=on_step_wait,
        prefix=build_ipv6_prefix_finder(facts.cloud, host, options.environment) if options.ask_network else None,
        completes=build_lifecycle_completer(facts.cloud, options.environment) if options.ask_network else None,
    )
    removals, foreign = _plan_obsolete_removals(planned, options, host, context) if options.removes else ((), ())
    if options.removes and options.profile is Profile.NATIVE:
        pods = find_superseded_pods(host, planned, lambda: plan(spec, facts, Profile.KOPS))
        removals = (*removals, *(pod for pod in pods if pod.id not in {step.id for step in removals}))
        removals = guard_etcd_takeover(removals, planned, can_run_commands=options.root is None)
    readers = _plan_container_restarts(planned, facts) if options.root is None else ()
    return NodeSession(
        host=host,
        clock=clock,
        spec=spec,
        facts=facts,
        graph=build_graph(resources, assets, (*removals, *readers)),
        context=context,
        left_out=left_out,
        planned=planned,
        foreign=foreign,
        warnings=warnings,
        config_to_save=loaded.config if loaded.needs_saving else None,
        kernel_modules=tuple(list_required_modules(plan_context)) if options.root is None else (),
        config=loaded.config,
        approval=loaded.approval,
    )


def open_config_source(host: Host, options: SessionOptions) -> ConfigSource:
    """Read the boot configuration, from `options.conf` or from the installed bundle."""
    return _open_config_source(host, options)[1]


def _open_config_source(host: Host, options: SessionOptions) -> tuple[InstalledBundle | None, ConfigSource]:
    seeded = open_installed_bundle(host, options.cache) if options.bundle else None
    return seeded, ConfigSource(
        boot=load_boot_config(options.conf if seeded is None else seeded.boot_config_path, options.environment),
        environment=options.environment,
        open_bundle=None if seeded is None else seeded.open_state(options.environment).open,
    )


def _report_plan_warnings(
    context: PlanContext, planned: tuple[AnyResource, ...], options: SessionOptions
) -> tuple[str, ...]:
    """Log and return the plan's warnings, or raise them as a SpecError if `--strict` is set."""
    warnings = collect_plan_warnings(context, planned)
    if options.root is None and options.facts is None:
        warnings += tuple(find_swap_problems(context))
    if warnings and options.strict:
        raise SpecError("\n".join(warnings), code="spec-nodeup-config")
    for warning in warnings:
        log.warning("%s", warning)
    return warnings


def _plan_container_restarts(planned: tuple[AnyResource, ...], facts: Facts) -> tuple[ContainerRestarts, ...]:
    """Return the step that restarts containers that read their files only at startup, if there are any."""
    certificates = [
        (location.name, location.path)
        for location in find_certificate_locations(planned, {}, facts.distribution.unit_directory)
    ]
    readers = (*find_containers_to_restart(certificates), *find_planned_read_once_containers(planned))
    return (ContainerRestarts(readers=readers),) if readers else ()


def _warn_if_addons_not_applied(spec: NodeSpec, profile: Profile) -> None:
    """Warn if nothing would apply the cluster's addons in upstream-compatible mode (the kops profile).

    Up to kops 1.35, addons are applied by upstream protokube, which only upstream nodeup installs.
    """
    if profile is Profile.KOPS and spec.boot.role is Role.CONTROL_PLANE and not spec.config.text("channelsManifest"):
        log.warning(
            "this cluster's addons are applied by upstream protokube, which this nodeup does not install: "
            "run upstream's nodeup next, or omit --profile"
        )


def _check_etcd_address_ready(context: PlanContext, host: Host, clock: Clock) -> None:
    """Raise TransientError if this machine does not yet have an address at which etcd peers can reach it.

    After a power failure, a network switch may start later than the machine. Meanwhile, the services that an earlier
    run set up keep running with their previous address. If only one of several interfaces has no address, nodeup waits
    for it only until `PREVIOUS_ADDRESS_TIMEOUT` after boot, because the machine may have moved to another network.
    """
    if is_etcd_address_missing(context):
        raise TransientError(
            "no network interface on this machine has an IP address yet, and etcd members need one to reach each other",
            code="no-address",
            hint="a retry will succeed once the network is up; check with `ip address`",
        )
    # On Linux, the monotonic clock counts from boot.
    if clock.monotonic() < PREVIOUS_ADDRESS_TIMEOUT.total_seconds() and (
        address := find_pending_etcd_address(context, _read_previous_addresses(context, host))
    ):
        raise TransientError(
            f"a network interface has no IP address yet, and the other etcd members expect this machine at {address}",
            code="no-address",
            hint=(
                "a retry will succeed once the network is up (`ip address`), "
                f"or at the latest {PREVIOUS_ADDRESS_TIMEOUT} after boot"
            ),
        )


def _read_previous_addresses(context: PlanContext, host: Host) -> dict[str, str]:
    """Return the address that the last run configured for each etcd cluster's manager."""
    addresses = {}
    for manifest in load_etcd_manifests(context):
        with suppress(AgentError):
            document = as_mapping(
                load_yaml(host.read(path := manager_config_path(manifest.cluster)), where=path), where=path
            )
            addresses[manifest.cluster] = str(as_mapping(document.get("flags") or {}, where=path).get("address") or "")
    return addresses


def _warn_about_missing_files(context: PlanContext, planned: Iterable[AnyResource], host: Host) -> None:
    """Warn about missing files that a control-plane component needs in order to start.

    This is only a warning, because a hook may still create the file. Otherwise the path is probably misspelled.
    """
    for field, path in find_unplanned_files(context, planned):
        if host.stat(path) is None:
            log.warning(
                (
                    "%s: %s does not exist on this machine and no file asset creates it; "
                    "the component will exit without this file"
                ),
                field,
                path,
            )


def _build_transport(
    spec: NodeSpec, context: PlanContext, options: SessionOptions, *, offline: bool
) -> DownloadTransport:
    """Build the download transport with the node's registry credentials.

    The cluster's proxy is used unless this process has its own proxy settings.
    """
    return DownloadTransport(
        access=build_registry_access(spec, with_default_proxy(options.environment, context.proxy_environment())),
        offline=offline,
    )


def create_bootstrap_client(
    host: Host, boot: BootConfig, options: SessionOptions, clock: Clock, on_wait: OnWait | None
) -> WorkerBootstrap:
    """Create the node's bootstrap client, without sending any request.

    The client contacts kops-controller only if `options.ask_network` is set.
    """
    if not options.ask_network:
        return WorkerBootstrap(host=host, boot=boot, now=clock.now, means=None)
    from agents.clouds.select import create_metadata_client

    machine = IdentitySources(
        host=host,
        metadata=create_metadata_client(boot.cloud.value, options.environment, host),
        now=clock.now,
        hostname=read_hostname(host),
        environment=options.environment,
    )
    dependencies = BootstrapDependencies(
        authenticator=create_authenticator(boot.cloud, machine),
        open_challenges=lambda: _open_challenge_server(boot, clock),
        clock=clock,
        random=random.random,
        on_wait=(lambda _refusal, _until: None) if on_wait is None else on_wait,
    )
    return WorkerBootstrap(host=host, boot=boot, now=clock.now, means=dependencies)


def _open_challenge_server(boot: BootConfig, clock: Clock) -> AbstractContextManager[ChallengeServer] | None:
    if not boot.cloud.uses_challenge_callback or boot.config_server is None:
        return None
    from nodeup.bootstrap.challenge import run_challenge_server

    return run_challenge_server(boot.cluster_name, boot.config_server.ca_certificates.encode(), now=clock.now)


def _choose_worker_config_source(
    host: Host, boot: BootConfig, options: SessionOptions, clock: Clock
) -> Callable[[], NodeConfig] | None:
    """Return the source of a worker's configuration, or None for the saved copy and the usual bootstrap."""
    if options.node_config is not None:
        given = read_worker_config(options.node_config, boot)
        return lambda: given
    if options.asks_if_unsaved and boot.config_server is not None and host.stat(CONFIG_COPY) is None:
        online = replace(options, ask_network=True)
        return lambda: request_worker_config(create_bootstrap_client(host, boot, online, clock, None))
    return None


def _load_facts(options: SessionOptions, host: Host, spec: NodeSpec) -> ProvidedFacts:
    if options.facts is not None:
        return read_facts_file(options.facts, spec)
    if options.ask_network:
        return fetch_facts(host, spec, options.environment)
    if options.asks_if_unsaved and spec.boot.cloud is not CloudProvider.METAL and host.stat(NETWORK_FACTS) is None:
        return query_facts(host, spec, options.environment)
    return read_cached_facts(host, spec)


def select_host_for_facts(host: Host) -> Host:
    """Return the host whose distribution, users and other properties are used for planning.

    A target directory without an os-release file is only an output directory and not a machine image, so the local
    machine is inspected instead.
    """
    for path in ("/etc/os-release", "/usr/lib/os-release"):
        try:
            host.read(path)
        except NotFoundError:
            continue
        return host
    return LocalHost()


def _plan_obsolete_removals(
    planned: tuple[AnyResource, ...], options: SessionOptions, host: Host, context: EngineContext
) -> tuple[tuple[FileRevert | UnitRevert, ...], tuple[str, ...]]:
    """Return the steps that remove obsolete files and units, and the obsolete paths that were modified externally."""
    manifest = read_manifest(host)
    obsolete_entries = plan_obsolete_reverts(manifest, planned, context.distribution.unit_directory)
    removals, foreign = split_externally_modified(obsolete_entries, host, context)
    if options.root is not None:
        removals = tuple(replace(step, on_change=()) if isinstance(step, FileRevert) else step for step in removals)
    return removals, foreign


def _filter_for_host(
    resources: tuple[AnyResource, ...], options: SessionOptions, facts: Facts
) -> tuple[tuple[AnyResource, ...], tuple[str, ...]]:
    if options.root is None:
        return resources, ()
    part = select_renderable(
        resources, unit_directory=facts.distribution.unit_directory, with_assets=options.with_assets
    )
    return part.resources, part.left_out
