"""Build a machine's assets in the layout that kops expects: Kubernetes binaries and Debian's container runtime.

The archives are rebuilt for each run, which takes seconds. Downloads are cached in .cache/kubernetes.
"""

from __future__ import annotations

import hashlib
import shutil
import sys
from pathlib import Path

from examples.state_store.cluster import KOPS_VERSION
from tests.kubernetes.images import Image, Members, pack, save, tree_members
from tests.kubernetes.programs import CACHE, containerd_programs, kops_programs, kubernetes_programs, stand_ins
from tests.machines.harness.shell import host
from tests.support.downloads import run_download

ROOT = Path(__file__).resolve().parents[2]

#: Each tuple is a Debian suite followed by packages. kops installs containerd 2, which only sid has, but runc needs the
#: libraries of the machines' own suite.
CONTAINERD = ("sid", "containerd")
RUNTIME = ("bookworm", "runc", "containernetworking-plugins")
#: The binaries are dynamically linked against libc. The kube-proxy image also contains iptables, conntrack and their
#: libraries.
LIBRARIES = ("bookworm", "libc6")
PROXY = (
    "bookworm", "iptables", "conntrack", "libxtables12", "libip4tc2", "libip6tc2", "libmnl0", "libnftnl11",
    "libnfnetlink0", "libnetfilter-conntrack3",
)  # fmt: skip
IPTABLES = tuple(f"{family}{tool}" for family in ("iptables", "ip6tables") for tool in ("", "-save", "-restore"))

REGISTRY = "registry.k8s.io"
#: The example cluster's sandbox image.
PAUSE = f"{REGISTRY}/pause:3.10.1"
HELLO = f"{REGISTRY}/hello:1"
HEALTHCHECK = "kube-apiserver-healthcheck"
CHANNELS = "channels"


def kubernetes_version(programs: Path | None = None) -> str:
    """Return the version of the kubelet in `programs`, by default that of the Kubernetes under test."""
    return host((programs or kubernetes_programs()) / "kubelet", "--version").stdout.split()[1].removeprefix("v")


def make_assets(directory: Path, etcd_binaries: Path | None, programs: Path | None = None) -> tuple[str, ...]:
    """Write every asset that the node configuration lists to `directory`, and return the image archives' names.

    `programs` selects the Kubernetes release. The default is the one under test. Without `etcd_binaries`, nodes must
    get etcd from its image.
    """
    archives = add_kubernetes_release(directory, programs or kubernetes_programs())
    containerd = containerd_programs() or unpack_debian_packages(*CONTAINERD) / "usr/bin"
    runtime = unpack_debian_packages(*RUNTIME)
    shims = {f"bin/{name}": containerd / name for name in ("containerd", "containerd-shim-runc-v2", "ctr")}
    pack(directory / f"containerd-{containerd_version(containerd)}-linux-amd64.tar.gz", shims)
    plugins = {f"./{plugin.name}": plugin for plugin in sorted((runtime / "usr/lib/cni").iterdir())}
    pack(directory / "cni-plugins-linux-amd64-v1.1.1.tgz", plugins)
    shutil.copy2(runtime / "usr/sbin/runc", directory / "runc.amd64")
    if etcd_binaries:
        top = f"etcd-v{etcd_binaries.name}-linux-amd64"
        present = [path for path in (etcd_binaries / name for name in ("etcd", "etcdctl", "etcdutl")) if path.is_file()]
        pack(directory / f"{top}.tar.gz", {f"{top}/{path.name}": path for path in present})
    return archives


def add_kubernetes_release(directory: Path, programs: Path) -> tuple[str, ...]:
    """Write the binaries and images of one Kubernetes release, and return the image archives' relative paths."""
    version = kubernetes_version(programs)
    release = f"release/v{version}/bin/linux/amd64"
    (directory / release).mkdir(parents=True)
    for name in ("kubelet", "kubectl"):
        (directory / release / name).symlink_to(programs / name)
    images = all_images(programs, version)
    for image in images:
        save(directory / release / image.file, image)
    return tuple(f"{release}/{image.file}" for image in images)


def containerd_version(programs: Path) -> str:
    """Return containerd's version without Debian's suffixes."""
    return (
        host(programs / "containerd", "--version")
        .stdout.split()[2]
        .removeprefix("v")
        .partition("~")[0]
        .partition("+")[0]
    )


def kops_image(name: str) -> str:
    """Return the reference of an image that kops publishes."""
    return f"{REGISTRY}/kops/{name}:{KOPS_VERSION}"


def all_images(programs: Path, version: str) -> tuple[Image, ...]:
    """Return every image that the machines run."""
    libraries = tree_members(unpack_debian_packages(*LIBRARIES))
    iptables = dict.fromkeys((f"usr/sbin/{name}" for name in IPTABLES), "xtables-nft-multi")
    more: dict[str, Members] = {"kube-proxy": {**tree_members(unpack_debian_packages(*PROXY)), **iptables}}
    components = tuple(
        Image(
            reference=f"{REGISTRY}/{name}:v{version}",
            file=f"{name}-amd64.tar",
            entry_point=f"/usr/local/bin/{name}",
            members={
                **libraries,
                **more.get(name, {}),
                "go-runner": programs / "kube-log-runner",
                f"usr/local/bin/{name}": programs / name,
            },
        )
        for name in ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy")
    )
    small: dict[tuple[str, str], Members] = {
        ("pause", PAUSE): {"pause": stand_ins()},
        ("hello", HELLO): {"hello": stand_ins()},
    }
    return (
        *components,
        *(
            Image(reference=reference, file=f"{name}-amd64.tar", entry_point=f"/{name}", members=members)
            for (name, reference), members in (small | _kops_images(programs)).items()
        ),
    )


def _kops_images(kubernetes: Path) -> dict[tuple[str, str], Members]:
    """Return the contents of kops' images, keyed by program name and image reference."""
    programs = kops_programs()
    if programs is None:
        return {(HEALTHCHECK, kops_image(HEALTHCHECK)): {HEALTHCHECK: stand_ins()}}
    # channels runs kubectl and passes it manifests in temporary files. A container's /dev/shm is world-writable.
    kubectl: Members = {
        **tree_members(unpack_debian_packages(*LIBRARIES)),
        "usr/local/bin/kubectl": kubernetes / "kubectl",
        "tmp": "dev/shm",
    }
    more = {CHANNELS: kubectl}
    return {(name, kops_image(name)): {name: programs / name, **more.get(name, {})} for name in (HEALTHCHECK, CHANNELS)}


def unpack_debian_packages(suite: str, *packages: str) -> Path:
    """Unpack these Debian packages into the cache, and return the root of the tree."""
    key = hashlib.sha256(" ".join(packages).encode()).hexdigest()[:12]
    directory = CACHE / f"{suite}-{key}"
    if not directory.is_dir():
        part = CACHE / f".{suite}-{key}"
        shutil.rmtree(part, ignore_errors=True)
        run_download(sys.executable, ROOT / "packaging/private_apt.py", suite, part, *packages, timeout=600)
        part.rename(directory)
    return directory / "tree"
