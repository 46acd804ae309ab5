"""Find the kube-apiserver and etcd binaries, and the settings that are needed to read the cluster's data.

If a node's kube-apiserver is not running, its binary is copied out of the image that containerd has stored. containerd
resolves the image's name. Searching its snapshot directories for the file instead could find the binary of any image
that a pod has brought to the node.
"""

from __future__ import annotations

import logging
import os
import shutil
import tempfile
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import timedelta
from pathlib import Path
from typing import IO, Protocol, Self

from agents.errors import AgentError, NotFoundError, SpecError, TransientError, none_on_error
from agents.host import strict_paths
from agents.host.command import run_command
from agents.host.local import LocalHost
from agents.host.os_errors import translate_os_errors
from agents.host.user_files import read_user_file
from agents.secret import Secret
from agents.values.versions import Version
from etcdmanager.etcd.binaries import EtcdBinaryFinder
from etcdmanager.object_history.apiserver.distributions import ROOT, find_k3s_encryption_config, find_static_pod
from etcdmanager.object_history.apiserver.static_pod import PROGRAM, ComponentContainer, parse_component
from etcdmanager.programs.cache import ProgramCache
from etcdmanager.programs.releases import ETCD, Release, parse_release_version

log = logging.getLogger(__name__)

#: The static pod manifest that nodeup writes.
MANIFEST = Path("/etc/kubernetes/manifests/kube-apiserver.manifest")
ENCRYPTION_HINT = (
    "run this command as root on a control-plane node, or pass --encryption-config FILE with a copy of the file in "
    "kube-apiserver's --encryption-provider-config; if kops created the cluster, --state and --name also find it"
)
#: Downloaded if the backup's version is unknown. The scratch etcd gets a new database, so any version works.
_DEFAULT_ETCD_VERSION = "3.5.21"

_CTR_TIMEOUT = timedelta(seconds=60)


@dataclass(frozen=True, slots=True, kw_only=True)
class ApiServerSetup:
    """The binaries and settings for a scratch API server. All paths are absolute."""

    kube_apiserver: Path
    etcd: Path
    #: Flags for kube-apiserver, each in the form `--name=value`. Flags that would break its isolation are ignored.
    flags: tuple[str, ...] = ()
    #: The file with the encryption provider configuration, or None if this machine has none.
    encryption_config: Path | None = None
    #: Reads the configuration from elsewhere, or returns None. It is called only if an object is encrypted.
    fetch_encryption_config: Callable[[], Secret | None] = lambda: None
    #: The result of `fetch_encryption_config`, or None if that has not provided a configuration.
    fetched_encryption_config: Secret | None = None

    @property
    def can_decrypt(self) -> bool:
        """Whether the server gets an encryption provider configuration."""
        return self.encryption_config is not None or self.fetched_encryption_config is not None

    def with_encryption_config(self) -> Self:
        """Return a setup that can decrypt if a configuration is available. Raise SpecError if it is unreadable."""
        return self if self.can_decrypt else replace(self, fetched_encryption_config=self.fetch_encryption_config())


@dataclass(frozen=True, slots=True, kw_only=True)
class ApiServerOptions:
    """The user's choice of programs and keys. An empty path selects the default."""

    kube_apiserver: str = ""
    encryption_config: str = ""
    may_download: bool = False
    #: Returns the directories to search for etcd. It is a function because it may read this node's configuration.
    list_etcd_directories: Callable[[], Sequence[str]] = tuple


class ClusterDetails(Protocol):
    """The facts that a machine outside the control plane needs about a cluster. An unknown version is ""."""

    def read_kubernetes_version(self, *, may_read_backup: bool) -> str:
        """Return the Kubernetes version. Reading it from a backup can take minutes."""
        ...

    def read_etcd_version(self) -> str:
        """Return the etcd version."""
        ...

    def read_encryption_config(self) -> Secret | None:
        """Return the encryption provider configuration, or None if none is found."""
        ...


def locate_api_server(
    options: ApiServerOptions, *, cluster: ClusterDetails, manifest: Path | None = None, root: Path = ROOT
) -> ApiServerSetup:
    """Return the setup that the options select, with defaults from this node's kube-apiserver.

    If `manifest` is None, the static pod of any distribution below `root` is used.

    Raises:
        NotFoundError: If the encryption configuration or binaries do not exist. All missing binaries are named.
        AccessError: If the encryption configuration that the command line names cannot be read.
        SpecError: If --kube-apiserver is not executable, or the manifest is invalid.
    """
    manifest = manifest or find_static_pod(PROGRAM, root=root)
    pod = None
    if manifest and os.access(manifest, os.R_OK):
        pod = parse_component(read_user_file(manifest), (PROGRAM,), where=str(manifest))
    cache = ProgramCache(os.environ)
    given = options.kube_apiserver
    may_download = options.may_download
    encryption_config = _find_encryption_config(options.encryption_config, pod, root)
    server = (
        _check_given_binary(given, PROGRAM)
        if given
        else _find_own_binary(pod) or _find_installed_binary(cluster, cache, may_download=may_download)
    )
    directories = [*options.list_etcd_directories(), *cache.etcd_directories]
    etcd = none_on_error(NotFoundError, lambda: find_etcd(directories)) or _find_running_etcd(root)
    versions = {} if server else {PROGRAM: cluster.read_kubernetes_version(may_read_backup=True)}
    versions |= {} if etcd else {ETCD: parse_release_version(cluster.read_etcd_version()) or _DEFAULT_ETCD_VERSION}
    missing = [Release(program=name, version=version, platform=cache.platform) for name, version in versions.items()]
    downloaded = cache.provide(missing, may_download=may_download, purpose="decode Kubernetes objects")
    return ApiServerSetup(
        kube_apiserver=server or downloaded[PROGRAM],
        etcd=etcd or downloaded[ETCD],
        flags=pod.decoding_flags if pod else (),
        encryption_config=encryption_config,
        fetch_encryption_config=cluster.read_encryption_config,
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
        current = parse_component(read_user_file(manifest), (container.program,), where=str(manifest))
        if current.image == container.image and (running := _find_running_binary(current)):
            return running
    if copied := _copy_binary_from_image(container.image, container.binary):
        return copied
    raise NotFoundError(
        f"cannot find {container.program}: containerd does not have the image {container.image}",
        code="kube-apiserver-missing",
        hint=f"pull the image, or pass --{container.program} PATH",
    )


def find_etcd(directories: Sequence[str]) -> Path:
    """Return the newest installed etcd. Any version works, because the scratch etcd gets a new database."""
    absolute = list(dict.fromkeys(str(Path(directory).expanduser().absolute()) for directory in directories))
    if installed := EtcdBinaryFinder(LocalHost(), absolute).find_all():
        return Path(installed[0].etcd)
    if on_path := shutil.which("etcd"):
        return Path(on_path).absolute()
    raise NotFoundError(
        f"cannot find etcd, which kube-apiserver needs, in {', '.join([*absolute, '/opt'])} or PATH",
        code="etcd-binary-missing",
        hint="install any version of etcd, and pass its directory with --binaries",
    )


def _check_given_binary(given: str, program: str) -> Path:
    path = Path(given).expanduser()
    if strict_paths.is_dir(path):
        path /= program
    elif not strict_paths.exists(path):
        path = Path(shutil.which(given) or path)
    if not strict_paths.exists(path):
        raise NotFoundError(f"--{program}: {path} does not exist", code="kube-apiserver-missing")
    if not os.access(path, os.X_OK):
        raise SpecError(f"--{program}: {path} is not executable", hint=f"chmod +x {path}")
    return path.absolute()


def _find_own_binary(pod: ComponentContainer | None) -> Path | None:
    return (_find_running_binary(pod) or _copy_binary_from_image(pod.image, pod.binary)) if pod else None


def _find_running_etcd(root: Path) -> Path | None:
    """Return the binary of etcd's static pod. kubeadm and RKE2 install no etcd outside that pod."""
    if (manifest := find_static_pod(ETCD, root=root)) is None:
        return None
    pod = none_on_error(SpecError, lambda: parse_component(read_user_file(manifest), (ETCD,), where=str(manifest)))
    return _find_running_binary(pod) if pod else None


def _find_installed_binary(cluster: ClusterDetails, cache: ProgramCache, *, may_download: bool) -> Path | None:
    """Return a kube-apiserver of the cluster's minor version from the cache or PATH, or None if one is missing.

    Another version in PATH is used with a warning, unless the right one can be downloaded.
    """
    cached = cache.list_binaries(PROGRAM)
    on_path = Path(found).absolute() if (found := shutil.which(PROGRAM)) else None
    if not cached and not on_path:
        return None
    wanted = cluster.read_kubernetes_version(may_read_backup=may_download or not on_path)
    if not wanted:
        return on_path or cached[max(cached, key=Version.parse)]
    if suitable := [version for version in cached if _is_same_minor(version, wanted)]:
        return cached.get(wanted) or cached[max(suitable, key=Version.parse)]
    if on_path is None or not (version := _read_version(on_path)) or _is_same_minor(version, wanted):
        return on_path
    if may_download and Release(program=PROGRAM, version=wanted, platform=cache.platform).is_published:
        return None
    log.warning(
        "%s has version %s, but the cluster runs %s, so objects may get other defaults", on_path, version, wanted
    )
    return on_path


def _is_same_minor(first: str, second: str) -> bool:
    return first.split(".")[:2] == second.split(".")[:2]


def _read_version(kube_apiserver: Path) -> str:
    """Return the version in output such as "Kubernetes v1.34.3", or "" if there is none."""
    output = run_command([str(kube_apiserver), "--version"], timeout=timedelta(minutes=1)).stdout
    return parse_release_version(output.strip().rpartition(" ")[2])


def _find_running_binary(pod: ComponentContainer) -> Path | None:
    """Return the binary of the static pod's process.

    Any user or pod can imitate the command line. The process must therefore also belong to this user and use this
    network namespace, as the static pod does.
    """
    expected = [os.fsencode(argument) for argument in pod.arguments]
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            program, *arguments = (process / "cmdline").read_bytes().removesuffix(b"\0").split(b"\0")
            if (
                program.endswith(os.fsencode(Path(pod.binary).name))
                and arguments == expected
                and (process / "ns/net").readlink() == Path("/proc/self/ns/net").readlink()
                and f"\nUid:\t{os.geteuid()}\t" in (process / "status").read_text(errors="replace")
            ):
                return process / "exe"
    return None


def _find_encryption_config(given: str, pod: ComponentContainer | None, root: Path) -> Path | None:
    if given:
        path = Path(given).expanduser().absolute()
        with translate_os_errors("read", str(path)), path.open("rb"):
            return path
    if pod is None:
        return find_k3s_encryption_config(root=root)
    return Path(pod.encryption_config) if os.access(pod.encryption_config, os.R_OK) else None


def _copy_binary_from_image(image: str, binary: str) -> Path | None:
    """Copy a file of an image into memory, and return a path from which it can be executed until this process exits.

    Log the reason and return None if containerd is not running or does not have the image.
    """
    # If unmounting fails, the directory must not be deleted recursively.
    mount_point = Path(tempfile.mkdtemp(prefix="etcd-manager-image-"))
    try:
        _run_ctr("mount", _to_stored_name(image), str(mount_point))
        try:
            return _copy_to_memory(mount_point / binary.lstrip("/"))
        finally:
            _run_ctr("unmount", "--rm", str(mount_point))
    except (AgentError, OSError) as error:
        log.warning("cannot read %s from the image %s: %s", binary, image, error)
        return None
    finally:
        with suppress(OSError):
            mount_point.rmdir()


def _to_stored_name(image: str) -> str:
    """Drop the tag of a name that also has a digest, as containerd does when kubelet pulls an image."""
    name, pinned, digest = image.partition("@")
    directory, slash, last = name.rpartition("/")
    return f"{directory}{slash}{last.partition(':')[0]}@{digest}" if pinned else image


def _run_ctr(*arguments: str) -> None:
    command = [shutil.which("ctr") or "ctr", "--connect-timeout=5s", "--namespace=k8s.io", "images", *arguments]
    settings = {name: value for name, value in os.environ.items() if name.startswith("CONTAINERD_")}
    result = run_command(command, timeout=_CTR_TIMEOUT, environment=settings)
    if not result.ok:
        raise TransientError(result.stderr.strip())


def _copy_to_memory(source: Path) -> Path:
    with source.open("rb") as original, _open_unnamed_file(source.name) as copy:
        shutil.copyfileobj(original, copy)
        os.fchmod(copy.fileno(), 0o700)
        # Linux does not execute a file that is open for writing.
        descriptor = os.open(f"/proc/self/fd/{copy.fileno()}", os.O_RDONLY)
    return Path(f"/proc/{os.getpid()}/fd/{descriptor}")


def _open_unnamed_file(name: str) -> IO[bytes]:
    # conda's Python has no memfd_create.
    return os.fdopen(os.memfd_create(name), "wb") if hasattr(os, "memfd_create") else tempfile.TemporaryFile()
