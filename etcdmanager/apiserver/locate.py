"""Find the kube-apiserver and etcd binaries, and the settings that are needed to read the cluster's data."""

from __future__ import annotations

import argparse
import os
import shutil
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from agents.errors import NotFoundError, SpecError
from agents.host.local import LocalHost
from agents.host.os_errors import translate_os_errors
from etcdmanager.apiserver.image_binary import copy_binary_from_image
from etcdmanager.apiserver.static_pod import (
    PROGRAM,
    ApiServerPod,
    ComponentContainer,
    parse_component,
    parse_static_pod,
)
from etcdmanager.etcd.binaries import EtcdBinaryFinder

#: The static pod manifest that nodeup writes.
MANIFEST = Path("/etc/kubernetes/manifests/kube-apiserver.manifest")
ENCRYPTION_HINT = (
    "run this command as root on a control-plane node, or pass --encryption-config FILE with a copy of the node's "
    "/srv/kubernetes/kube-apiserver/encryptionconfig.yaml"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ApiServerSetup:
    """The binaries and settings for a scratch API server. All paths are absolute."""

    kube_apiserver: Path
    etcd: Path
    #: Flags for kube-apiserver, each in the form `--name=value`. Flags that would break its isolation are ignored.
    flags: tuple[str, ...] = ()
    #: None if no encryption provider configuration is available.
    encryption_config: Path | None = None


def add_api_server_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that `find_api_server` reads."""
    parser.add_argument(
        "--kube-apiserver",
        default="",
        metavar="PATH",
        help="decode objects with this binary (default: this control-plane node's own, or else search $PATH)",
    )
    parser.add_argument(
        "--encryption-config",
        default="",
        metavar="FILE",
        help="decrypt objects with this EncryptionConfiguration (default: the file that this node uses)",
    )
    parser.add_argument(
        "--binaries", action="append", default=[], metavar="DIR", help="search DIR for etcd; repeatable"
    )


def find_api_server(
    arguments: argparse.Namespace, directories: Sequence[str] = (), *, manifest: Path = MANIFEST
) -> ApiServerSetup:
    """Return the setup that the command line selects, with defaults from this node's kube-apiserver.

    `directories` lists the directories to search for etcd in addition to those of --binaries.

    Raises:
        NotFoundError: If a binary or the encryption configuration does not exist.
        AccessError: If the encryption configuration that the command line names cannot be read.
        SpecError: If --kube-apiserver is not executable, or the manifest is invalid.
    """
    pod = parse_static_pod(manifest.read_bytes(), where=str(manifest)) if os.access(manifest, os.R_OK) else None
    given = arguments.kube_apiserver
    return ApiServerSetup(
        kube_apiserver=_check_given_binary(given, PROGRAM) if given else _find_kube_apiserver(pod),
        etcd=find_etcd([*arguments.binaries, *directories]),
        flags=pod.decoding_flags if pod else (),
        encryption_config=_find_encryption_config(arguments.encryption_config, pod),
    )


def find_component_binary(container: ComponentContainer, given: str, *, manifests: Path = MANIFEST.parent) -> Path:
    """Return the binary that the command line names for a component, or else the binary of the container's image.

    Raises:
        NotFoundError: If neither this node's static pod nor containerd has the image.
    """
    if given:
        return _check_given_binary(given, container.program)
    manifest = manifests / f"{container.program}.manifest"
    if os.access(manifest, os.R_OK):
        current = parse_component(manifest.read_bytes(), (container.program,), where=str(manifest))
        if current.image == container.image and (running := _find_running_binary(current)):
            return running
    if copied := copy_binary_from_image(container.image, container.binary):
        return copied
    raise NotFoundError(
        f"cannot find {container.program}: containerd does not have the image {container.image}",
        code="kube-apiserver-missing",
        hint=f"pull the image, or pass --{container.program} PATH",
    )


def _check_given_binary(given: str, program: str) -> Path:
    path = Path(given).expanduser()
    if path.is_dir():
        path /= program
    elif not path.exists():
        path = Path(shutil.which(given) or path)
    if not path.exists():
        raise NotFoundError(f"--{program}: {path} does not exist", code="kube-apiserver-missing")
    if not os.access(path, os.X_OK):
        raise SpecError(f"--{program}: {path} is not executable", hint=f"chmod +x {path}")
    return path.absolute()


def _find_kube_apiserver(pod: ApiServerPod | None) -> Path:
    if pod is not None and (own := _find_running_binary(pod) or copy_binary_from_image(pod.image, pod.binary)):
        return own
    if on_path := shutil.which(PROGRAM):
        return Path(on_path).absolute()
    raise NotFoundError(
        "cannot find kube-apiserver, which is needed to decode Kubernetes objects",
        code="kube-apiserver-missing",
        hint=(
            "run this command as root on a control-plane node, or pass --kube-apiserver PATH with the cluster's "
            "version from https://dl.k8s.io/release/VERSION/bin/linux/ARCH/kube-apiserver"
        ),
    )


def _find_running_binary(pod: ApiServerPod | ComponentContainer) -> Path | None:
    """Return the binary of the static pod's process.

    Any user or pod can imitate the command line. The process must therefore also belong to this user and use this
    network namespace, as the static pod does.
    """
    expected = [os.fsencode(argument) for argument in pod.arguments]
    network = Path("/proc/self/ns/net").readlink()
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            program, *arguments = (process / "cmdline").read_bytes().removesuffix(b"\0").split(b"\0")
            if (
                program.endswith(os.fsencode(Path(pod.binary).name))
                and arguments == expected
                and (process / "ns/net").readlink() == network
                and f"\nUid:\t{os.geteuid()}\t" in (process / "status").read_text(errors="replace")
            ):
                return process / "exe"
    return None


def find_etcd(directories: Sequence[str]) -> Path:
    """Return the newest installed etcd. Any version works, because the scratch etcd gets a new database."""
    absolute = [str(Path(directory).expanduser().absolute()) for directory in directories]
    if installed := EtcdBinaryFinder(LocalHost(), absolute).find_all():
        return Path(installed[0].etcd)
    if on_path := shutil.which("etcd"):
        return Path(on_path).absolute()
    raise NotFoundError(
        f"cannot find etcd, which kube-apiserver needs, in {', '.join([*absolute, '/opt'])} or PATH",
        code="etcd-binary-missing",
        hint="install any version of etcd, and pass its directory with --binaries",
    )


def _find_encryption_config(given: str, pod: ApiServerPod | None) -> Path | None:
    if given:
        path = Path(given).expanduser().absolute()
        with translate_os_errors("read", str(path)), path.open("rb"):
            return path
    return Path(pod.encryption_config) if pod and os.access(pod.encryption_config, os.R_OK) else None
