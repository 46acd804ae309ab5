"""Small stubs of the Kubernetes binaries, packed like the real archives, so that a machine can be set up in seconds.

Each stub is a shell script that prints a version. Stubs of daemons also keep running until they are stopped. etcd is
the real binary, if one is provided.
"""

from __future__ import annotations

import gzip
import io
import platform
import subprocess
import tarfile
from collections.abc import Iterable, Mapping
from pathlib import Path

from agents.values.versions import Version
from examples.state_store.assets import ARCHITECTURES

CONTAINERD_VERSION = "2.3.4"
RUNC_VERSION = "1.4.3"
CNI_VERSION = "1.7.1"
CRICTL_VERSION = "1.34.0"

#: The plugins from the real CNI archive that common kubelet configurations use.
CNI_PLUGINS = (
    "bandwidth",
    "bridge",
    "dhcp",
    "firewall",
    "host-device",
    "host-local",
    "ipvlan",
    "loopback",
    "macvlan",
    "portmap",
    "ptp",
    "vlan",
)

#: Template for a stub daemon. Type=notify units wait for READY=1. systemd accepts it from the child process because
#: systemd-notify, running as root, sends it on behalf of the shell, which is the main process. With `exec`, the stop
#: signal goes directly to sleep(1).
DAEMON_TEMPLATE = """\
#!/bin/sh
# A stand-in for {name}, from examples/state_store: it runs, and does nothing.
case "$*" in
*--version*|*-v|version) echo "{version}"; exit 0;;
esac
if [ -n "$NOTIFY_SOCKET" ]; then systemd-notify --ready --status="stand-in"; fi
# The real program's sockets are opened only in a systemd service. Started by hand, \
this script changes nothing on the host.
[ -n "$INVOCATION_ID" ] || exec sleep infinity
{answer}
exec sleep infinity
"""

#: Script fragments that respond to nodeup's health checks with /healthz or the first frame of a gRPC server (kubelet
#: has both). They close the connection shortly afterwards, so that callers do not wait for an RPC response.
#: systemd-socket-activate is part of Debian's systemd and starts one process per connection.
KUBELET_RESPONDER = """\
plugins=/var/lib/kubelet/device-plugins; mkdir -p $plugins && rm -f $plugins/kubelet.sock
command -v systemd-socket-activate >/dev/null && exec systemd-socket-activate --accept --inetd \
--listen=127.0.0.1:10248 \\
  --listen=$plugins/kubelet.sock /bin/sh -c 'read -r line
  case $line in PRI*) printf "\\000\\000\\000\\004\\000\\000\\000\\000\\000"; exit;; esac
  while read -r line && [ "${#line}" -gt 1 ]; do :; done; printf "HTTP/1.0 200 OK\\r\\nContent-Length: 2\\r\\n\\r\\nok"'
"""
CONTAINERD_RESPONDER = """\
mkdir -p /run/containerd && rm -f /run/containerd/containerd.sock
command -v systemd-socket-activate >/dev/null && exec systemd-socket-activate --accept --inetd \\
  --listen=/run/containerd/containerd.sock /bin/sh -c 'printf "\\000\\000\\000\\004\\000\\000\\000\\000\\000"; \
timeout 0.1 cat >/dev/null'
"""

TOOL_TEMPLATE = """\
#!/bin/sh
# A stand-in for {name}, from examples/state_store: it succeeds, and does nothing.
case "$*" in
*--version*|*-v|version*) echo "{version}";;
esac
exit 0
"""


def list_stub_paths(
    kubernetes_version: Version, *, with_ecr: bool = True, etcd_version: Version | None = None
) -> tuple[str, ...]:
    """Return the relative paths of the files that `write_stub_assets` creates for both architectures."""
    paths: list[str] = []
    for architecture in ARCHITECTURES:
        binaries = f"release/v{kubernetes_version}/bin/linux/{architecture}"
        paths += [
            f"{binaries}/kubelet",
            f"{binaries}/kubectl",
            f"cni-plugins-linux-{architecture}-v{CNI_VERSION}.tgz",
            f"containerd-{CONTAINERD_VERSION}-linux-{architecture}.tar.gz",
            f"runc.{architecture}",
            f"crictl-v{CRICTL_VERSION}-linux-{architecture}.tar.gz",
        ]
        if with_ecr:
            paths.append(f"ecr-credential-provider-linux-{architecture}")
        if etcd_version is not None:
            paths.append(f"etcd-v{etcd_version}-linux-{architecture}.tar.gz")
    return tuple(paths)


def write_stub_assets(
    directory: Path, etcd_binaries: Path | None = None, *, kubernetes_version: str = "1.34.0"
) -> tuple[Path, ...]:
    """Write the stubs for both architectures under `directory`, and return their paths.

    `etcd_binaries` is a directory with a real `etcd` and `etcdctl` (and `etcdutl`, if the version has it). They are
    packed like an etcd release for this machine's architecture. The output is reproducible, so its hashes are stable.
    """
    version = Version.parse(kubernetes_version)
    for path in list_stub_paths(version):
        target = directory / path
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_bytes(_build_stub_content(target.name, version))
        target.chmod(0o755)
    paths = [directory / path for path in list_stub_paths(version)]
    if etcd_binaries is not None:
        paths.append(_pack_etcd(directory, etcd_binaries))
    return tuple(paths)


def _build_stub_content(name: str, kubernetes_version: Version) -> bytes:
    """Return the content of the stub asset with the given file name."""
    if name.startswith("containerd-"):
        return _build_archive(
            {
                "bin/containerd": _render_script(
                    DAEMON_TEMPLATE,
                    "containerd",
                    f"containerd github.com/containerd/containerd/v2 v{CONTAINERD_VERSION} stand-in",
                ),
                "bin/containerd-shim-runc-v2": _render_script(
                    TOOL_TEMPLATE, "containerd-shim-runc-v2", CONTAINERD_VERSION
                ),
                "bin/containerd-stress": _render_script(TOOL_TEMPLATE, "containerd-stress", CONTAINERD_VERSION),
                "bin/ctr": _render_script(
                    TOOL_TEMPLATE, "ctr", f"ctr github.com/containerd/containerd/v2 v{CONTAINERD_VERSION}"
                ),
            }
        )
    if name.startswith("cni-plugins-"):
        plugins = {
            f"./{plugin}": _render_script(TOOL_TEMPLATE, plugin, f"CNI {plugin} plugin v{CNI_VERSION}")
            for plugin in CNI_PLUGINS
        }
        return _build_archive({"./LICENSE": b"A stand-in; no licence needed.\n", **plugins})
    if name.startswith("crictl-"):
        return _build_archive({"crictl": _render_script(TOOL_TEMPLATE, "crictl", f"crictl version v{CRICTL_VERSION}")})
    if name == "kubelet":
        return _render_script(DAEMON_TEMPLATE, name, f"Kubernetes v{kubernetes_version}")
    return _render_script(
        TOOL_TEMPLATE,
        name,
        f"Client Version: v{kubernetes_version}" if name == "kubectl" else f"{name} version {RUNC_VERSION}",
    )


def _pack_etcd(directory: Path, binaries: Path) -> Path:
    """Pack the binaries in the layout of an official etcd release."""
    ran = subprocess.run([str(binaries / "etcd"), "--version"], check=True, capture_output=True, text=True, timeout=10)
    version = Version.parse(ran.stdout.splitlines()[0].rpartition(" ")[2])
    architecture = {"x86_64": "amd64", "aarch64": "arm64"}.get(platform.machine(), "amd64")
    top = f"etcd-v{version}-linux-{architecture}"
    path = directory / f"{top}.tar.gz"
    present = [binaries / name for name in ("etcd", "etcdctl", "etcdutl") if (binaries / name).is_file()]
    path.write_bytes(_build_archive({f"{top}/{binary.name}": binary.read_bytes() for binary in present}))
    return path


def _render_script(template: str, name: str, version: str) -> bytes:
    answer = CONTAINERD_RESPONDER if name == "containerd" else KUBELET_RESPONDER if name == "kubelet" else ""
    return template.format(name=name, version=version, answer=answer.rstrip()).encode()


def _build_archive(files: Mapping[str, bytes]) -> bytes:
    """Return a reproducible .tar.gz archive in which directories precede their files."""
    buffer = io.BytesIO()
    # Use the fastest level, because the largest content is a real etcd that is packed for one test and unpacked once.
    with (
        gzip.GzipFile(fileobj=buffer, mode="wb", mtime=0, compresslevel=1) as compressed,
        tarfile.open(fileobj=compressed, mode="w") as archive,
    ):
        for parent in _list_parent_directories(files):
            entry = tarfile.TarInfo(parent)
            entry.type = tarfile.DIRTYPE
            entry.mode = 0o755
            archive.addfile(entry)
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            entry.mode = 0o755
            archive.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()


def _list_parent_directories(names: Iterable[str]) -> list[str]:
    return sorted({name.rpartition("/")[0] for name in names if "/" in name})
