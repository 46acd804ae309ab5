"""A mock AWS region on a test bed's network, whose EC2 instances are booted machines.

No machine or tool gets an endpoint override. Instead, the region's DNS server resolves the real AWS names to the mock.
Not simulated: security groups, route tables, API rate limits, the IMDS hop limit, and a forced DetachVolume.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from typing import Any

import boto3
from botocore.config import Config
from moto.ec2.models.amis import Ami

from tests.aws.region import metadata
from tests.aws.region.account import ACCOUNT, REGION, ROOT_DEVICE, Account
from tests.aws.region.balancer import Balancers
from tests.aws.region.dns import serve_dns
from tests.aws.region.endpoint import Endpoint, create_ca, tls_context
from tests.aws.region.hypervisor import Hypervisor
from tests.aws.region.server import serve_http
from tests.machines.harness.bed import Bed
from tests.machines.harness.network import GATEWAY, PREFIX
from tests.machines.harness.shell import eventually
from tests.support.periodic import run_periodically

#: The VPC must use the address range of the test bed's bridge.
VPC_CIDR = f"{PREFIX}.0/24"
IMAGE_ID = "ami-0123456789abcdef0"
IMAGE_NAME = "debian-12-amd64"
#: The hosts of the ECR credential provider and of Kubernetes releases. `Endpoint.files` can serve files for them.
DOWNLOAD_HOSTS = ("artifacts.k8s.io", "dl.k8s.io")
#: The registries in which kops looks up digests. A name resolves once `Endpoint.files` has the registry's /v2/.
REGISTRY_HOSTS = ("registry.k8s.io", "public.ecr.aws", "quay.io")


class Region:
    """The region, and a workstation with an administrator's credentials."""

    def __init__(self, bed: Bed) -> None:
        self._bed = bed
        self._authority = create_ca()
        self._stack = ExitStack()
        self._clients: dict[str, Any] = {}
        self.account = Account()
        self.endpoint = Endpoint(self.account)
        self.balancers = Balancers(self.account, bed.network)
        self.endpoint.after_request["elasticloadbalancing"] = self.balancers.provision
        self.hypervisor = Hypervisor(self.account, bed, self._authority.certificate_pem)
        #: The CA that signs the certificates of the mock's endpoints.
        self.ca_file = bed.directory / "aws-ca.crt"
        self.ca_file.write_bytes(self._authority.certificate_pem)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run the region until the block ends.

        The calling thread moves into the bed's network namespace for that time, so nothing that it starts can reach
        another host.
        """
        network = self._bed.network
        network.add_address(metadata.ADDRESS)
        with self._stack as stack:
            stack.enter_context(network.entered())
            stack.enter_context(self.account.patch_moto())
            stack.enter_context(self.balancers.targets.patch_moto())
            self._register_image()
            stack.enter_context(serve_dns(GATEWAY, self._lookup))
            tls = tls_context(self._authority, GATEWAY, *DOWNLOAD_HOSTS, *REGISTRY_HOSTS)
            stack.enter_context(serve_http(GATEWAY, 443, self.endpoint.respond, tls))
            stack.enter_context(serve_http(metadata.ADDRESS, 80, metadata.MetadataService(self.account).respond))
            for service in (self.balancers, self.hypervisor):
                stack.callback(service.close)
                stack.enter_context(run_periodically(service.reconcile, seconds=0.2))
            yield

    def client(self, service: str) -> Any:
        """Return a boto3 client with the administrator's credentials."""
        if service not in self._clients:
            key = self.account.administrator
            session = boto3.Session(aws_access_key_id=key.key_id, aws_secret_access_key=key.secret, region_name=REGION)
            client = session.client(
                service, endpoint_url=f"https://{GATEWAY}", verify=str(self.ca_file), config=Config(proxies={})
            )
            self._clients[service] = self._stack.enter_context(closing(client))
        return self._clients[service]

    def load_balancer_address(self, prefix: str = "api") -> str:
        """Return an address of the load balancer whose name starts with the prefix, once it is provisioned."""
        balancers = self.client("elbv2").describe_load_balancers()["LoadBalancers"]
        (balancer,) = (item for item in balancers if item["LoadBalancerName"].startswith(prefix))
        return eventually(
            lambda: self.balancers.addresses(balancer["DNSName"].lower()), within=30, what="the load balancer"
        )[0]

    def run(self, *argv: object, environment: Mapping[str, str], timeout: float) -> subprocess.CompletedProcess[str]:
        """Run a command on the workstation, and wait for it."""
        with self.start(*argv, environment=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
            try:
                stdout, stderr = process.communicate(timeout=timeout)
            finally:
                process.kill()
        return subprocess.CompletedProcess(process.args, process.returncode, stdout, stderr)

    def start(self, *argv: object, environment: Mapping[str, str], **streams: Any) -> subprocess.Popen[str]:
        """Start a command as on a workstation that has the administrator's credentials and the region's resolver."""
        resolver = self._bed.directory / "resolv.conf"
        resolver.write_text(f"nameserver {GATEWAY}\n")
        settings = {
            "PATH": os.environ["PATH"],
            "HOME": str(self._bed.directory),
            "AWS_ACCESS_KEY_ID": self.account.administrator.key_id,
            "AWS_SECRET_ACCESS_KEY": self.account.administrator.secret,
            "AWS_REGION": REGION,
            "AWS_CA_BUNDLE": str(self.ca_file),
            "REQUESTS_CA_BUNDLE": str(self.ca_file),
            "SSL_CERT_FILE": str(self.ca_file),
        }
        with_resolver = ("unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/resolv.conf && exec "$@"', resolver)
        command = [str(word) for word in (*with_resolver, *argv)]
        return subprocess.Popen(command, env={**settings, **environment}, text=True, **streams)

    def _register_image(self) -> None:
        self.account.ec2.amis[IMAGE_ID] = Ami(
            self.account.ec2, IMAGE_ID, name=IMAGE_NAME, owner_id=ACCOUNT, architecture="x86_64",
            root_device_name=ROOT_DEVICE, root_device_type="ebs", virtualization_type="hvm", public=True,
        )  # fmt: skip

    def _lookup(self, name: str) -> list[str]:
        if addresses := self.balancers.addresses(name):
            return addresses
        if name.endswith(".amazonaws.com") or name in DOWNLOAD_HOSTS or f"{name}/v2/" in self.endpoint.files:
            return [GATEWAY]
        return [instance.private_ip for instance in self.account.instances() if instance.private_dns_name == name]
