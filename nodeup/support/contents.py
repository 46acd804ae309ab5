"""List the contents of nodeup's support bundle, and the secrets on the machine that must be redacted from it.

`agents.diagnostics.support_bundle` builds the archive.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from agents.diagnostics.support_bundle import (
    SYSTEM_INFO_COMMANDS,
    SupportBundlePart,
    collect_command_outputs,
    collect_files,
    collect_journals,
    read_or_empty,
)
from agents.host.protocol import Host
from agents.host.reading import walk_regular_files
from agents.redaction import is_credential_name
from nodeup.paths import MANIFESTS, STATE_DIRECTORY, TOOLBOX_BOOT_CONFIG
from nodeup.resources.ctr import build_ctr_command

_UNITS = (
    "kops-configuration",
    "node-agents-fallback",
    "nodeup-pull-images",
    "kubelet",
    "containerd",
    "protokube",
    *(f"{unit}@{etcd}" for unit in ("etcd-manager", "etcd-manager-drill") for etcd in ("main", "events")),
)
_COMMANDS: Mapping[str, tuple[str, ...]] = {
    **SYSTEM_INFO_COMMANDS,
    "system/units": ("systemctl", "list-units", "--all", "--no-pager", "--plain"),
    "network/routes": ("ip", "route", "show", "table", "all"),
    "network/iptables": ("iptables-save",),
    "versions/kubelet": ("kubelet", "--version"),
    "versions/containerd": ("containerd", "--version"),
    "versions/runc": ("runc", "--version"),
    "versions/packages": ("dpkg-query", "-W"),
    "containers/pods": ("ls", "-l", "/var/log/pods"),
}
#: The files to include. For a directory, the files in it are included.
_FILES = (
    "/etc/os-release",
    "/etc/hosts",
    "/etc/resolv.conf",
    "/etc/fstab",
    "/proc/self/mounts",
    "/proc/meminfo",
    "/opt/kops/conf/kube_env.yaml",
    TOOLBOX_BOOT_CONFIG,
    "/etc/containerd/config.toml",
    "/etc/sysconfig/kubelet",
    "/var/lib/kubelet/kubelet.conf",
    "/etc/sysctl.d/99-k8s-general.conf",
    MANIFESTS,
    "/etc/cni/net.d",
    "/run/node-agents/status",
    "/run/node-agents/volumes",
    f"{STATE_DIRECTORY}/last-run.json",
    f"{STATE_DIRECTORY}/network-facts.json",
    f"{STATE_DIRECTORY}/journal",
    "/var/log/cloud-init-output.log",
    "/var/log/kube-apiserver.log",
    "/var/log/etcd.log",
)
#: The minimum length of a word in a JSON or YAML credentials file that is treated as a secret. Shorter words are
#: assumed to be field names.
_MIN_SECRET_LENGTH = 16
#: Files that contain keys and tokens. These files are never included in the support bundle, and the secrets in them are
#: redacted from all other content.
SECRET_FILES = (
    "/etc/sysconfig/kops-configuration",
    "/etc/environment",
    "/root/.docker/config.json",
    "/var/lib/kubelet/config.json",
    "/srv/kubernetes/kube-apiserver/known_tokens.csv",
    "/srv/kubernetes/kube-apiserver/encryptionconfig.yaml",
    "/etc/srv/kubernetes/kube-apiserver/known_tokens.csv",
    "/etc/srv/kubernetes/kube-apiserver/encryptionconfig.yaml",
)
_KEY_TREES = (
    "/srv/kubernetes",
    "/etc/srv/kubernetes",
    "/etc/kubernetes",
    f"{STATE_DIRECTORY}/certificates",
    f"{STATE_DIRECTORY}/bootstrap",
)


def collect_bundle_parts(host: Host) -> Iterator[SupportBundlePart]:
    """Yield all parts of the bundle except the output of other nodeup commands.

    A part that cannot be collected is included with the reason for the failure.
    """
    containerd_commands = {
        f"containers/{kind}": (*build_ctr_command(host), kind, "list") for kind in ("containers", "tasks", "images")
    }
    yield from collect_command_outputs(host, {**_COMMANDS, **containerd_commands})
    yield from collect_journals(host, _UNITS)
    for path in _FILES:
        yield from collect_files(host, path)


def collect_known_secrets(host: Host) -> frozenset[bytes]:
    """Return the machine's private keys, tokens and the values of variables that hold credentials."""
    secret_values: set[bytes] = set()
    for path in SECRET_FILES:
        secret_values |= set(_extract_credentials(read_or_empty(host, path), path))
    for tree in _KEY_TREES:
        for path in walk_regular_files(host, tree, depth=4):
            if path.endswith(".key"):
                secret_values.add(read_or_empty(host, path))
    return frozenset(secret_values - {b""})


def _extract_credentials(content: bytes, path: str) -> Iterator[bytes]:
    """Yield the credentials in a file.

    These are the first column of a CSV file, the value of a KEY=value line whose key names a credential, and the long
    words of any other line. Values such as a region or a project name are not included. They appear in many places, and
    redacting them would make the bundle useless.
    """
    for line in content.splitlines():
        name, equals, value = line.partition(b"=")
        if path.endswith(".csv"):
            yield line.split(b",", 1)[0]
        elif equals and b" " not in name.strip() and b":" not in name:
            yield from (value.strip().strip(b"\"'"),) if is_credential_name(name.decode(errors="replace")) else ()
        else:
            yield from (
                word for word in line.replace(b",", b" ").replace(b'"', b" ").split() if len(word) >= _MIN_SECRET_LENGTH
            )
