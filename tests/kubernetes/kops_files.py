"""Write the files that the real kops and its nodes download.

These are this project's release with kops' images, Kubernetes, a container runtime, and other images.
"""

from __future__ import annotations

import gzip
import hashlib
import shutil
from dataclasses import replace
from pathlib import Path

from tests.kubernetes import assets
from tests.kubernetes.assets import LIBRARIES, REGISTRY, RUNTIME, all_images, kubernetes_version, unpack_debian_packages
from tests.kubernetes.images import Image, Members, pack, save, tree_members
from tests.kubernetes.programs import containerd_programs, kops_programs, kubernetes_programs, stand_ins
from tests.support.etcd_binaries import VERSION, etcd_binaries, versions_present

CONTAINERD = "containerd-linux-amd64.tar.gz"
RUNC = "runc.amd64"
PLUGINS = "cni-plugins-linux-amd64.tgz"
#: The image archives at kops' base URL, and the program that each contains.
KOPS_IMAGE_ARCHIVES = {
    "kops-controller": "kops-controller",
    "kops-channels": "channels",
    "dns-controller": "dns-controller",
    "kube-apiserver-healthcheck": "kube-apiserver-healthcheck",
    "kops-utils-cp": "kops-utils-cp",
}
#: The executable paths that the addon manifests and the tests use as container commands.
_IDLE_PROGRAMS = ("cluster-proportional-autoscaler", "bin/aws-ebs-csi-driver", "api-client")


def image(reference: str, programs: Path | None = None) -> Image | None:
    """Return an image for this reference, built from the local program of the same name, or None if there is none."""
    name = reference.rpartition("/")[2].partition(":")[0].removesuffix("-amd64")
    images = all_images(programs or kubernetes_programs(), kubernetes_version(programs))
    known = {each.reference.rpartition("/")[2].partition(":")[0]: each for each in images}
    if found := known.get(name):
        return replace(found, reference=reference)
    if name == "etcd":
        # Each of kops' default images has the latest cached release up to the same minor version.
        tag = reference.rpartition(":v")[2]
        version = tag if tag == VERSION else [each for each in versions_present() if each[:3] <= tag[:3]][-1]
        binaries: Members = {f"usr/local/bin/{path.name}": path for path in etcd_binaries(version).iterdir()}
        return Image(reference=reference, file="etcd-amd64.tar", entry_point="/usr/local/bin/etcd", members=binaries)
    program = (kops_programs() or Path()) / name
    return (
        Image(reference=reference, file=f"{name}-amd64.tar", entry_point=f"/{name}", members={name: program})
        if program.is_file()
        else None
    )


def idle_image(reference: str) -> Image:
    """Return an image for an addon, with a program that only passes its health checks."""
    members = {"idle": stand_ins(), **dict.fromkeys(_IDLE_PROGRAMS, "/idle")}
    return Image(reference=reference, file="idle.tar", entry_point="/idle", members=members)


def etcd_manager_image(reference: str, program: Path) -> Image:
    """Return an image of upstream's etcd-manager. It has libc, which the etcd that the manager starts may need."""
    members: Members = {
        **tree_members(unpack_debian_packages(*LIBRARIES)),
        "go-runner": kubernetes_programs() / "kube-log-runner",
        "ko-app/etcd-manager": program,
        "tmp": "dev/shm",
    }
    return Image(reference=reference, file="etcd-manager.tar", entry_point="/go-runner", members=members)


def with_ca(original: Image, ca_file: Path) -> Image:
    """Return a copy of an image that trusts a CA."""
    return replace(original, members={**original.members, "etc/ssl/certs/ca-certificates.crt": ca_file})


def write_base(directory: Path, version: str, executable: Path, ca_file: Path | None = None) -> None:
    """Write the files at `KOPS_BASE_URL`, as `make release` does: this project's nodeup, and kops' images.

    The images trust the CA in `ca_file`. The arm64 files are links to the amd64 files and are never run.
    """
    programs = directory / "linux/amd64"
    images = directory / "images"
    programs.mkdir(parents=True)
    images.mkdir()
    # Some kops releases also look up the hash of protokube.
    for name, file in (("nodeup", "nodeup"), ("nodeup.xz", "nodeup.xz"), ("protokube", "nodeup")):
        (programs / name).symlink_to(executable / file)
        _write_checksum(programs / name)
    (directory / "linux/arm64").symlink_to("amd64")
    for archive, program in KOPS_IMAGE_ARCHIVES.items():
        found = image(f"{REGISTRY}/kops/{program}:{version}")
        assert found is not None, f"KOPS_PROGRAMS has no {program}"
        if ca_file is not None:
            found = with_ca(found, ca_file)
        tar = images / f"{archive}.tar"
        packed = images / f"{archive}-amd64.tar.gz"
        save(tar, found)
        with gzip.open(packed, "wb", compresslevel=1) as out, tar.open("rb") as content:
            shutil.copyfileobj(content, out)
        tar.unlink()
        _write_checksum(packed)
        for name in (packed.name, f"{packed.name}.sha256"):
            (images / name.replace("amd64", "arm64")).symlink_to(name)


def write_kubernetes(directory: Path, source: Path | None = None) -> None:
    """Write the files for a `kubernetesVersion` that is a URL. The arm64 files are links and are never run."""
    source = source or kubernetes_programs()
    programs = directory / "bin/linux/amd64"
    version = kubernetes_version(source)
    programs.mkdir(parents=True)
    for name in ("kubelet", "kubectl"):
        (programs / name).symlink_to(source / name)
    for name in ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy"):
        found = image(f"registry.k8s.io/{name}-amd64:v{version}", source)
        assert found is not None
        save(programs / f"{name}.tar", found)
        (programs / f"{name}.docker_tag").write_text(f"v{version}")
    for path in sorted(programs.iterdir()):
        _write_checksum(path)
    (directory / "bin/linux/arm64").symlink_to("amd64")


def write_runtime(directory: Path) -> None:
    """Write the container runtime's files, under the names that nodes download."""
    programs = containerd_programs() or unpack_debian_packages(*assets.CONTAINERD) / "usr/bin"
    pack(
        directory / CONTAINERD,
        {f"bin/{name}": programs / name for name in ("containerd", "containerd-shim-runc-v2", "ctr")},
    )
    runtime = unpack_debian_packages(*RUNTIME)
    shutil.copy2(runtime / "usr/sbin/runc", directory / RUNC)
    pack(directory / PLUGINS, {f"./{plugin.name}": plugin for plugin in sorted((runtime / "usr/lib/cni").iterdir())})


def sha256(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def _write_checksum(path: Path) -> None:
    path.with_name(f"{path.name}.sha256").write_text(sha256(path))
