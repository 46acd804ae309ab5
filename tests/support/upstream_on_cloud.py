"""Run upstream etcd-manager on an instance of a fake cloud, and report what it discovered.

The program runs unmodified, with its default endpoints. The caller must therefore enter `own_network` first. There,
the fake cloud is served at the metadata address and the API host name that our client uses by default. The program runs
as an unprivileged user, in a mount namespace and below a root directory of its own. Its disks are plain files and its
disk tools are stubs, so it cannot mount or format anything.
"""

from __future__ import annotations

import os
import re
import shutil
import ssl
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from urllib.parse import urlsplit

from agents.clouds import azure, digitalocean, gce, hetzner, linode, scaleway
from agents.clouds.metadata import LINK_LOCAL
from agents.clouds.select import create_volumes_client
from agents.clouds.volume import CloudVolume
from agents.pki.issue import CertificateRequest, CertificateUsage, create_self_signed_ca, issue_certificate
from agents.pki.keypair import Keypair, generate_ec_key
from tests.support.cloud_node import Node
from tests.support.clouds import Cloud
from tests.support.http import FakeResponse, Request, http_server

#: The device node of the attached volume. All of udev's links point to it.
DEVICE = "/dev/sdc"
#: Our clients' default API endpoints. OpenStack has none, because cloud.config names it.
_ENDPOINTS = {
    "azure": azure.ENDPOINTS["azurepubliccloud"],
    "digitalocean": digitalocean.ENDPOINT,
    "gce": gce.ENDPOINT,
    "hetzner": hetzner.ENDPOINT,
    "linode": linode.ENDPOINT,
    "scaleway": scaleway.ENDPOINT,
}
#: The variables with which kops passes credentials to etcd-manager.
_CREDENTIALS = ("DIGITALOCEAN_ACCESS_TOKEN", "HCLOUD_TOKEN", "LINODE_TOKEN", "SCW_ACCESS_KEY", "SCW_SECRET_KEY")
#: blkid's exit status 2 means that the disk is blank.
_STUBS = {"blkid": "exit 2", "mkfs.ext4": "", "mount": 'echo "$@" >> /mounts', "umount": "", "udevadm": ""}
_DNS_SUFFIX = ".internal.test"
_NOBODY = 65534
_TIMEOUT = timedelta(minutes=1)
#: Makes the host's programs available read-only for the stubs, and then starts the program below the directory $0.
_ENTER = f'mount --bind -o ro /usr "$0/usr" && exec chroot --userspec={_NOBODY}:{_NOBODY} "$0" /usr/bin/env -i "$@"'


@dataclass(frozen=True, slots=True, kw_only=True)
class Discovery:
    """What an agent has found out about its etcd cluster."""

    member: str
    address: str
    #: The addresses of the other members, by member name.
    peers: dict[str, tuple[str, ...]]


class UpstreamExitedError(AssertionError):
    """Upstream etcd-manager exited before it had discovered its peers. The message contains its log."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UpstreamMachine:
    """An instance on which upstream etcd-manager can run. `root` is its root directory."""

    cloud: Cloud
    node: Node
    root: Path

    def discover(self) -> Discovery:
        """Run etcd-manager until it has mounted a volume and has written its peers to /etc/hosts."""
        self.plug_in_disks()
        log = self.root / "log"
        hosts = self.root / "etc/hosts"
        deadline = time.monotonic() + _TIMEOUT.total_seconds()
        with log.open("wb") as output, subprocess.Popen(self._command(), stdout=output, stderr=output) as process:
            try:
                while _DNS_SUFFIX not in hosts.read_text():
                    try:
                        process.wait(timeout=0.05)
                    except subprocess.TimeoutExpired:
                        assert time.monotonic() < deadline, f"no peers were discovered:\n{log.read_text()[-8000:]}"
                    else:
                        raise UpstreamExitedError(log.read_text())
            finally:
                process.kill()
        return _parse_log(log.read_text())

    def mounted_devices(self) -> list[str]:
        """Return the device nodes that etcd-manager has mounted, with links resolved."""
        sources = (line.split()[-2] for line in (self.root / "mounts").read_text().splitlines())
        return [f"/{(self.root / source[1:]).resolve().relative_to(self.root.resolve())}" for source in sources]

    def mount_point(self) -> str:
        """Return the directory at which etcd-manager has last mounted a device."""
        return (self.root / "mounts").read_text().split()[-1]

    def plug_in_disks(self) -> None:
        """Create the attached volume's device, only under the names at which our client expects it."""
        client = create_volumes_client(self.cloud.cloud, self.cloud.environment(self.node.instance))
        device = self.root / DEVICE[1:]
        for volume in client.find(self.node.query, timeout=_TIMEOUT).attached_here:
            device.touch()
            for link in (self.root / name[1:] for name in _list_device_links(volume)):
                if not link.is_symlink():
                    link.parent.mkdir(parents=True, exist_ok=True)
                    link.symlink_to(os.path.relpath(device, link.parent))

    def _command(self) -> list[str]:
        query = self.node.query
        environment = self.cloud.environment(self.node.instance)
        # If volumes have no name tag, kops passes the instance group's tag in that flag. nodeup appends it to the tags.
        *tags, name_tag = (*query.tags, query.name_tag) if query.name_tag else query.tags
        return [
            *("unshare", "--mount", "sh", "-c", _ENTER, str(self.root)),
            *("PATH=/stubs", "SSL_CERT_FILE=/etc/ca.pem"),
            *(f"{name}={environment[name]}" for name in _CREDENTIALS if name in environment),
            "/etcd-manager",
            f"--volume-provider={'do' if self.cloud.cloud == 'digitalocean' else self.cloud.cloud}",
            *(f"--volume-tag={tag}" for tag in tags),
            f"--volume-name-tag={name_tag}",
            f"--cluster-name={query.member_prefix.removesuffix('-')}",
            f"--dns-suffix={_DNS_SUFFIX}",
            *("--backup-store=file:///backups", "--insecure", "--etcd-insecure", "--v=2"),
        ]


@contextmanager
def upstream_machine(program: str, cloud: Cloud, node: Node, directory: Path) -> Iterator[UpstreamMachine]:
    """Prepare the node's root directory, and serve the cloud at its real addresses until the block exits."""
    assert not Path("/proc/thread-self/ns/net").samefile(f"/proc/{os.getppid()}/ns/net"), "use own_network"
    machine = UpstreamMachine(cloud=cloud, node=node, root=directory / "root")
    api_host = urlsplit(_ENDPOINTS.get(cloud.cloud, "https://localhost")).netloc
    metadata_address = urlsplit(scaleway.METADATA_ENDPOINT if cloud.cloud == "scaleway" else LINK_LOCAL).netloc
    _create_root(machine, program, api_host)
    for address in (metadata_address, cloud.address_of(node.instance)):
        subprocess.run(["ip", "address", "add", f"{address}/32", "dev", "lo"], check=True)
    answer: Callable[[Request], FakeResponse] = cloud.answer  # Every fake except that of AWS has this method.

    def answer_metadata(request: Request) -> FakeResponse:
        return answer(replace(request, path=f"/{node.instance}{request.path}"))

    def answer_api(request: Request) -> FakeResponse:
        response = answer(request)
        if request.method != "GET":
            machine.plug_in_disks()
        return response

    with (
        http_server(answer_metadata, address=(metadata_address, 80)),
        http_server(answer_api, address=("127.0.0.1", 443), tls=_create_tls_context(machine.root, api_host)),
        http_server(answer_api) as plain,
    ):
        if cloud.cloud == "openstack":
            _write_cloud_config(machine, plain.url)
        yield machine


@contextmanager
def own_network() -> Iterator[None]:
    """Move this thread into a new network namespace, with only a loopback interface, until the block exits.

    Threads and processes that are started in the block inherit the namespace.
    """
    with Path("/proc/thread-self/ns/net").open("rb") as original:
        os.unshare(os.CLONE_NEWNET)
        try:
            subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
            yield
        finally:
            os.setns(original, os.CLONE_NEWNET)


def _create_root(machine: UpstreamMachine, program: str, api_host: str) -> None:
    root = machine.root
    directories = ("backups", "dev", "etc", "mnt", "proc", "stubs", "tmp", "usr")
    for name in directories:
        (root / name).mkdir(parents=True)
    for name in ("lib", "lib64"):
        (root / name).symlink_to(f"usr/{name}")
    # Google's SDKs also recognize GCE by the metadata server's host name.
    hosts = f"127.0.0.1 {api_host}\n{urlsplit(LINK_LOCAL).netloc} metadata.google.internal\n"
    files = {"dev/null": "", "proc/mounts": "", "mounts": "", "etc/hosts": hosts}
    files |= {f"stubs/{name}": f"#!/usr/bin/sh\n{script}\n" for name, script in _STUBS.items()}
    for name, content in files.items():
        (root / name).write_text(content)
        (root / name).chmod(0o755)
    shutil.copy(program, root / "etcd-manager")
    for name in (*directories, *files):
        os.chown(root / name, _NOBODY, _NOBODY)


def _write_cloud_config(machine: UpstreamMachine, url: str) -> None:
    """Write the credentials that our client takes from the environment to the file that upstream reads."""
    environment = machine.cloud.environment(machine.node.instance)
    settings = {
        "auth-url": url + urlsplit(environment["OS_AUTH_URL"]).path,
        "username": environment["OS_USERNAME"],
        "password": environment["OS_PASSWORD"],
        "tenant-id": environment["OS_PROJECT_ID"],
        "domain-name": environment["OS_DOMAIN_NAME"],
        "region": environment["OS_REGION_NAME"],
    }
    path = machine.root / "rootfs/etc/kubernetes/cloud.config"
    path.parent.mkdir(parents=True)
    path.write_text("[global]\n" + "".join(f'{name}="{value}"\n' for name, value in settings.items()))


def _create_tls_context(root: Path, host: str) -> ssl.SSLContext:
    """Issue a certificate for the API's host name, from a new CA that only this machine trusts."""
    now = datetime.now(UTC)
    key = generate_ec_key()
    ca_key = generate_ec_key()
    begin = now - timedelta(hours=1)
    end = now + timedelta(days=1)
    ca = create_self_signed_ca("test", key=ca_key, not_before=begin, not_after=end)
    (root / "etc/ca.pem").write_bytes(ca)
    request = CertificateRequest(common_name=host, alternate_names=(host,), usage=CertificateUsage.SERVER)
    signer = Keypair(certificate_pem=ca, key=ca_key)
    chain = root.parent / "server.pem"
    chain.write_bytes(
        issue_certificate(request, signer=signer, key=key, not_before=begin, not_after=end) + key.reveal()
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(chain)
    return context


def _list_device_links(volume: CloudVolume) -> tuple[str, ...]:
    """Return the volume's paths, and the links that udev creates for a virtio disk with its serial numbers."""
    return (*volume.paths, *(f"/dev/disk/by-id/virtio-{serial}" for serial in volume.serials))


def _parse_log(log: str) -> Discovery:
    ((member, address),) = re.findall(r"adding self as peer: (\S+) \[(\S+):\d+\]", log)
    peers = re.findall(r"found new candidate peer from discovery: (\S+) \[(.*)\]", log)
    return Discovery(
        member=member,
        address=address,
        peers={name: tuple(re.findall(r"\{(\S+) \d+\}", endpoints)) for name, endpoints in peers},
    )
