"""The `nodeup bundle` subcommands, which create, verify and apply bundles for air-gapped nodes."""

from __future__ import annotations

import argparse
import os
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from agents.cli.help import HelpPage, set_help_page
from agents.cli.options import add_common_options, get_common_options, require_nonempty
from agents.cli.output import print_result
from agents.cli.progress import print_progress
from agents.clock import SystemClock
from agents.codec.documents import load_yaml, parse_json
from agents.errors import AccessError, SpecError, VerificationError
from agents.exit_codes import ExitCode
from agents.host import strict_paths
from agents.values.counts import count_of
from agents.values.sizes import format_size
from nodeup.commands.apply.command import add_apply_options
from nodeup.commands.apply.command import run as run_apply
from nodeup.commands.options import build_session_options

if TYPE_CHECKING:
    from agents.pki.signatures import PublicKey
    from nodeup.bundle.create import BundleOptions
    from nodeup.bundle.manifest import BundleManifest
    from nodeup.facts.facts import Facts
    from nodeup.session.options import SessionOptions
    from nodeup.spec.node import NodeSpec

ARCHITECTURES = ("amd64", "arm64")

HELP = HelpPage(
    examples="""
    # Create a bundle with everything that a node needs, then apply it on the offline node
    nodeup bundle create --conf kube_env.yaml --out node.bundle
    nodeup bundle apply node.bundle
    """,
)
_SUBCOMMAND_HELP = {
    "create": HelpPage(
        examples="""
        # Create a bundle without secrets for a node of another architecture
        nodeup bundle create --conf kube_env.yaml --out node.bundle --architecture arm64 --without-secrets

        # Take nodeup from a signed release, and sign the bundle with your own key
        nodeup bundle create --conf kube_env.yaml --out node.bundle --agents out --public-key r.pub --signing-key my.key
        """,
    ),
    "verify": HelpPage(
        examples="""
        # Check that a bundle is complete and not corrupt
        nodeup bundle verify node.bundle

        # Also check its signature in node.bundle.sig
        nodeup bundle verify node.bundle --public-key my.pub
        """,
    ),
    "apply": HelpPage(
        examples="""
        # Configure this machine from a bundle
        nodeup bundle apply node.bundle
        """,
    ),
}


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the create, verify and apply subcommands to the parser."""
    subparsers = parser.add_subparsers(required=True, metavar="create|verify|apply", dest="what")
    create = _add_subcommand(
        subparsers, "create", "download and verify everything that a node needs, and write it to one file"
    )
    create.add_argument("--conf", required=True, metavar="FILE", help="the boot configuration (kube_env.yaml)")
    create.add_argument(
        "--out", type=Path, required=True, metavar="FILE", help="write the bundle to this file, with mode 0600"
    )
    create.add_argument(
        "--architecture",
        choices=(*ARCHITECTURES, "all"),
        help="create the bundle for this node architecture (default: this machine's)",
    )
    create.add_argument(
        "--without-secrets",
        action="store_true",
        help="omit keys and secrets, so that the node reads them from its state store",
    )
    create.add_argument(
        "--without-images",
        action="store_true",
        help="omit container images, so that the node pulls them from a registry",
    )
    create.add_argument(
        "--with-packages",
        action="store_true",
        help="include packages from this machine's distribution, which must be the same as the node's",
    )
    create.add_argument(
        "--config-base",
        default="",
        metavar="URL",
        help="read a worker's configuration from this cluster directory in the state store",
    )
    # SUPPRESS keeps the values of options that were given before the subcommand.
    for target, default in ((parser, ""), (create, argparse.SUPPRESS)):
        target.add_argument(
            "--state",
            default=default,
            metavar="URL",
            help="find --config-base in this state store (default: as in kops)",
        )
        target.add_argument("--name", default=default, metavar="CLUSTER", help="fail unless --conf is for this cluster")
    create.add_argument(
        "--registry-mirror",
        action="append",
        default=[],
        metavar="HOST=URL",
        help="download images of the registry HOST from the mirror at URL",
    )
    executable = create.add_mutually_exclusive_group()
    executable.add_argument(
        "--executable",
        type=Path,
        metavar="FILE",
        help="include this single-file nodeup executable (default: the running one)",
    )
    executable.add_argument(
        "--agents",
        type=require_nonempty,
        metavar="URL",
        help="include the executables of the signed release at this URL or directory",
    )
    create.add_argument("--public-key", metavar="FILE", help="require that the --agents release is signed by this key")
    create.add_argument(
        "--signing-key",
        metavar="FILE",
        help="sign the bundle with this ECDSA P-256 key, which SIGNING_KEY_PASSWORD decrypts if it is encrypted",
    )
    create.add_argument(
        "--cache", type=Path, metavar="DIR", help="keep downloaded files in this directory (default: discard them)"
    )
    create.add_argument(
        "--profile",
        choices=("native", "kops"),
        default="native",
        help="choose the node agents that the bundle is for: native (Python) or kops (upstream), as in `nodeup apply`",
    )
    create.add_argument(
        "--facts",
        type=Path,
        metavar="FILE",
        help="read the node's cloud metadata from this file, in the format of `nodeup plan --facts FILE`",
    )
    verify = _add_subcommand(subparsers, "verify", "check every file in a bundle against its hash")
    _add_file_options(verify)
    apply = _add_subcommand(
        subparsers, "apply", "verify a bundle, install its files, and configure this machine without network access"
    )
    _add_file_options(apply)
    add_apply_options(apply)


def run(arguments: argparse.Namespace) -> ExitCode:
    """Run the selected bundle subcommand."""
    return {"create": _create, "verify": _verify, "apply": _apply}[arguments.what](arguments)


def _add_subcommand(
    subparsers: argparse._SubParsersAction[argparse.ArgumentParser], name: str, text: str
) -> argparse.ArgumentParser:
    parser = subparsers.add_parser(name, help=text, description=text)
    add_common_options(parser)
    set_help_page(parser, _SUBCOMMAND_HELP[name])
    return parser


def _add_file_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("file", type=Path, metavar="FILE", help="the bundle file")
    parser.add_argument(
        "--sha256",
        metavar="HEX",
        help="require the whole file to have this SHA-256, as printed by `create`",
    )
    parser.add_argument(
        "--public-key", metavar="KEY", help="require that FILE.sig is a signature of the bundle by this key"
    )


def _create(arguments: argparse.Namespace) -> ExitCode:
    import hashlib
    import tempfile

    from agents.host.os_errors import translate_os_errors
    from agents.pki.signatures import read_signing_key
    from nodeup.assets.registry_access import build_registry_access
    from nodeup.assets.transport import DownloadTransport
    from nodeup.bundle.archive import replace_signature
    from nodeup.bundle.create import BundleDependencies, create_bundle, load_and_record_spec

    if (arguments.agents is None) != (arguments.public_key is None):
        raise SpecError(
            "--agents and --public-key must be used together",
            code="usage",
            hint="to sign the bundle, use --signing-key; to include an unsigned executable, use --executable",
        )
    signing_key = None if arguments.signing_key is None else read_signing_key(arguments.signing_key, os.environ)
    # Create the work directory first, so that an unwritable output location fails before gigabytes are downloaded.
    # Downloads are stored next to the bundle, which needs as much space anyway, because /tmp is in memory on many
    # machines.
    with translate_os_errors("write", str(arguments.out)):
        work_directory = tempfile.TemporaryDirectory(prefix=".nodeup-bundle-", dir=arguments.out.absolute().parent)
    with work_directory as temporary:
        bundle_options = _build_bundle_options(arguments)
        if arguments.agents is not None:
            bundle_options = _add_release(bundle_options, arguments.agents, arguments.public_key, Path(temporary))
        spec, recorder = load_and_record_spec(bundle_options)
        cache = Path(temporary) if arguments.cache is None else arguments.cache
        facts = _gather_facts(arguments, spec)
        if arguments.with_packages:
            bundle_options = _add_packages(bundle_options, spec, facts, cache / "packages")
        dependencies = BundleDependencies(
            cache=cache,
            say=print_progress,
            transport=DownloadTransport(access=build_registry_access(spec, os.environ)),
        )
        manifest = create_bundle(bundle_options, spec, recorder, facts, dependencies, arguments.out)
    with arguments.out.open("rb") as file:
        sha256 = hashlib.file_digest(file, "sha256").hexdigest()
    replace_signature(arguments.out, sha256, signing_key)
    _print_summary(arguments, manifest, sha256, None if signing_key is None else signing_key.public_key)
    return ExitCode.OK


def _verify(arguments: argparse.Namespace) -> ExitCode:
    from nodeup.bundle.archive import verify_bundle

    sha256, signer = _authenticate(arguments.file, arguments.sha256, arguments.public_key)
    _print_summary(arguments, verify_bundle(arguments.file, sha256=sha256), sha256, signer)
    return ExitCode.OK


def _authenticate(bundle: Path, sha256: str | None, key_path: str | None) -> tuple[str, PublicKey | None]:
    """Return the SHA-256 that the bundle must have ("" for any), and the key that signed it if one was given."""
    from agents.pki.signatures import read_public_key
    from nodeup.bundle.archive import verify_signature

    if sha256 == "":
        # An unset shell variable must not switch verification off.
        raise SpecError("--sha256 is empty", code="usage", hint="pass the SHA-256 that `nodeup bundle create` printed")
    if key_path is None:
        return sha256 or "", None
    key = read_public_key(key_path)
    signed = verify_signature(bundle, key)
    if sha256 is not None and sha256.lower() != signed:
        raise VerificationError(f"{bundle} has SHA-256 {signed}, expected {sha256}", code="bundle")
    return signed, key


def _apply(arguments: argparse.Namespace) -> ExitCode:
    from nodeup.bundle.installed import install_bundle
    from nodeup.run.hold import refuse_if_hold_file_exists
    from nodeup.session.options import open_host
    from nodeup.status.latest import hold_apply_lock

    arguments.bundle = True
    options = build_session_options(arguments)
    if options.root is None and os.geteuid() != 0:
        raise AccessError("nodeup bundle apply changes the machine and needs root")
    sha256, _ = _authenticate(arguments.file, arguments.sha256, arguments.public_key)
    host = open_host(options)
    with hold_apply_lock(host, SystemClock()):
        if not arguments.lift_hold:
            refuse_if_hold_file_exists(host)
        installed_bundle = install_bundle(arguments.file, host, options.cache, sha256=sha256)
        if options.root is None:
            _install_packages(options, installed_bundle.package_paths())
    return run_apply(arguments)


def _install_packages(options: SessionOptions, files: tuple[str, ...]) -> None:
    from nodeup.bundle.packages import install_packages
    from nodeup.resources.package import APT_LOCKS, Package, PackageSet, await_locks
    from nodeup.session.load_and_plan import open_session

    session = open_session(options)
    if not (names := sorted({step.name for step in session.planned if isinstance(step, Package)})):
        return
    current = PackageSet(names=tuple(names)).read(session.host, session.context)
    missing = [name for name in names if current is None or name not in current.names]
    if missing and files:
        await_locks(APT_LOCKS, session.host, session.context)
    install_packages(session.host, missing, files)


def _build_bundle_options(arguments: argparse.Namespace) -> BundleOptions:
    from nodeup.assets.cache import detect_architecture
    from nodeup.bundle.create import BundleOptions
    from nodeup.load import read_boot_config_bytes
    from nodeup.planners.context import Profile

    selected = arguments.architecture or detect_architecture()
    architectures = ARCHITECTURES if selected == "all" else (selected,)
    boot_config = read_boot_config_bytes(arguments.conf, os.environ)
    return BundleOptions(
        boot_config=boot_config,
        environment=dict(os.environ),
        profile=Profile(arguments.profile),
        architectures=architectures,
        with_secrets=not arguments.without_secrets,
        with_images=not arguments.without_images,
        config_base=_select_config_base(arguments, boot_config),
        mirrors=tuple(_parse_mirror_option(text) for text in arguments.registry_mirror),
        executables=_select_executables(arguments.executable, architectures),
        packages={},
    )


def _select_config_base(arguments: argparse.Namespace, boot_config: bytes) -> str:
    """Return --config-base, or else the directory in the state store if the node is a worker that needs one."""
    from agents.cli.kops_defaults import default_state_store
    from nodeup.spec.boot import decode_boot_config

    boot = decode_boot_config(load_yaml(boot_config, where="boot configuration"), where="boot configuration")
    if arguments.name not in {"", boot.cluster_name}:
        raise SpecError(f"{arguments.conf} is for cluster {boot.cluster_name}, not {arguments.name}", code="usage")
    if arguments.config_base or boot.config_server is None:
        return str(arguments.config_base)
    state = arguments.state.rstrip("/") or default_state_store(os.environ)
    return f"{state}/{boot.cluster_name}" if state and boot.cluster_name else ""


def _parse_mirror_option(text: str) -> tuple[str, str]:
    registry, equals, base = text.partition("=")
    if not equals or not base.startswith(("http://", "https://")):
        raise SpecError(
            f"invalid --registry-mirror {text!r}: expected HOST=URL, e.g. registry.k8s.io=https://mirror.example.com"
        )
    return registry, base


def _select_executables(given: Path | None, architectures: tuple[str, ...]) -> Mapping[str, Path]:
    """Return the executable to bundle, keyed by architecture.

    This is the file given with --executable, or else the running single-file executable. The result is empty when
    running from a source checkout, or if the running executable is for none of the bundle's `architectures`.
    """
    from nodeup.assets.cache import detect_architecture
    from nodeup.bundle.create import read_executable_architecture

    path = given or (Path(running) if (running := os.environ.get("NODE_AGENTS_EXECUTABLE")) else None)
    if path is None:
        return {}
    if not strict_paths.is_file(path) or not os.access(path, os.X_OK):
        raise SpecError(f"--executable {path} is not an executable file; expected the single-file nodeup")
    assumed = architectures[0] if given and len(architectures) == 1 else detect_architecture()
    architecture = read_executable_architecture(path) or assumed
    if architecture in architectures:
        return {architecture: path.resolve()}
    if given is None:
        return {}
    raise SpecError(
        f"--executable {path} is for {architecture}, but the bundle is for {architectures[0]}",
        code="usage",
        hint=f"pass linux/{architectures[0]}/nodeup of the release, or --architecture {architecture}",
    )


def _gather_facts(arguments: argparse.Namespace, spec: NodeSpec) -> Facts:
    """Return the properties to assume for the bundle's node, from this machine and from the --facts file."""
    from agents.host.local import LocalHost
    from nodeup.facts.observe import gather_facts
    from nodeup.facts.sources import read_cached_facts, read_facts_file

    given = read_cached_facts(LocalHost(), spec) if arguments.facts is None else read_facts_file(arguments.facts, spec)
    return gather_facts(LocalHost(), given.network, os.environ, given=given.machine)


def _add_release(bundle_options: BundleOptions, location: str, key_path: str, directory: Path) -> BundleOptions:
    from agents.pki.signatures import read_public_key
    from nodeup.assets.transport import DownloadTransport
    from nodeup.bundle.archive import download_signed_executables

    url = location if "://" in location else Path(location).absolute().as_uri()
    key = read_public_key(key_path)
    transport = DownloadTransport(bundle_options.environment)
    executables = download_signed_executables(url, key, bundle_options.architectures, transport, directory)
    return replace(bundle_options, executables=executables)


def _add_packages(bundle_options: BundleOptions, spec: NodeSpec, facts: Facts, directory: Path) -> BundleOptions:
    from agents.host.local import LocalHost
    from nodeup.assets.cache import detect_architecture
    from nodeup.bundle.create import compute_requirements
    from nodeup.bundle.packages import download_packages

    if bundle_options.architectures != (detect_architecture(),):
        raise SpecError(
            f"--with-packages can bundle packages only for this machine's architecture, {detect_architecture()}; "
            f"requested: {', '.join(bundle_options.architectures)}"
        )
    names = compute_requirements(spec, facts, bundle_options.profile).packages
    print_progress(f"downloading {', '.join(names)} and their dependencies")
    return replace(bundle_options, packages={detect_architecture(): download_packages(LocalHost(), names, directory)})


def _print_summary(
    arguments: argparse.Namespace, manifest: BundleManifest, sha256: str, signer: PublicKey | None
) -> None:
    from nodeup.bundle.archive import get_signature_path
    from nodeup.bundle.manifest import encode_manifest

    title = f"bundle for instance group {manifest.instance_group} ({manifest.role}) of {manifest.cluster_name}"
    counts = (
        f"{count_of(len(manifest.entries_under('assets')), 'asset')}, {count_of(len(manifest.images), 'image')}, "
        f"{count_of(len(manifest.entries_under('packages')), 'package')}"
    )
    lines = [
        f"{title}, Kubernetes {manifest.kubernetes_version}, {', '.join(manifest.architectures)}",
        f"{count_of(len(manifest.entries), 'file')}, {format_size(manifest.size_bytes)}: {counts}",
    ]
    if not manifest.entries_under("packages") and manifest.packages:
        lines.append(f"not included, but required on the node: packages {', '.join(manifest.packages)}")
    included = {entry.path for entry in manifest.entries_under("bin")}
    if missing := [name for name in manifest.architectures if f"bin/{name}/nodeup" not in included]:
        lines.append(f"not included: the nodeup executable for {', '.join(missing)}")
    lines += [f"sha256 {sha256}"] if sha256 else []
    is_new = arguments.what == "create"
    if signer is None:
        lines.append("not signed (see --signing-key)" if is_new else "signature not checked (see --public-key)")
    else:
        signature = get_signature_path(arguments.out if is_new else arguments.file)
        lines.append(f"signed with the key {signer.fingerprint}: {signature}")
    if manifest.with_secrets and manifest.entries_under("state"):
        lines.append(
            "THIS BUNDLE CONTAINS THE CLUSTER'S PRIVATE KEYS AND SECRETS: "
            "anyone who can read it has full control of the cluster. Destroy it after use."
        )
    origin = {"sha256": sha256 or None, "signedBy": None if signer is None else signer.fingerprint}
    document = {**parse_json(encode_manifest(manifest)), **origin}
    print_result(get_common_options(arguments), "NodeBundle", document, "\n".join(lines))
