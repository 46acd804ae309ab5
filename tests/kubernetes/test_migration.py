"""Migrate three real control plane nodes from the upstream agents to the node agents and back.

The test runs the commands of docs/getting-started/migration.md. KOPS_PROGRAMS provides upstream nodeup and the programs
of kops' images, and GO_ETCD_MANAGER provides upstream etcd-manager. A client on a worker continuously writes, reads and
queries pods. One machine loses power in the middle of each direction.
"""

from __future__ import annotations

import hashlib
import lzma
import os
import shlex
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from examples.state_store.manifests import ETCD_MANAGER_IMAGE, NEWEST_ETCD
from tests.kubernetes import addons
from tests.kubernetes.cluster_check import ClusterCheck
from tests.kubernetes.control_plane import ControlPlane, KubernetesSite, collect_diagnostics
from tests.kubernetes.images import Image, Members, save
from tests.kubernetes.joining import enroll_and_boot_worker, route_pods
from tests.kubernetes.kops_files import etcd_manager_image
from tests.kubernetes.programs import kops_programs
from tests.kubernetes.steady_client import SteadyClient
from tests.machines.harness.bed import Bed
from tests.machines.harness.doc_commands import commands
from tests.machines.harness.network import PREFIX
from tests.machines.harness.shell import HarnessError, eventually
from tests.machines.harness.site import CLUSTER

GO_ETCD_MANAGER = os.environ.get("GO_ETCD_MANAGER", "")
pytestmark = [
    pytest.mark.machine,
    pytest.mark.upstream,
    pytest.mark.timeout(3600),
    pytest.mark.skipif(
        not (GO_ETCD_MANAGER and kops_programs()),
        reason="set GO_ETCD_MANAGER and KOPS_PROGRAMS to the upstream binaries",
    ),
]
NUMBERS = (11, 12, 13)
#: The address at which a worker reaches the API servers (docs/reference/protokube.md).
BALANCER = "127.0.0.1:7445"
#: The longest outage that the client may see, which is the same as when a machine is lost.
MAX_OUTAGE_SECONDS = 40
#: Seconds from the first command to the power cut: while nodeup is running, and before upstream's is restored.
POWER_CUT_AFTER_SECONDS = 5


class MigrationSite(KubernetesSite):
    """A site that also serves upstream nodeup and the images of upstream etcd-manager."""

    volumes = "directories"

    def more_images(self, assets: Path, etcd: Path) -> Sequence[str]:
        # The manifest mounts the newest image of each etcd minor version. The binaries under test must be in the first
        # image, regardless of its tag.
        binaries: Members = {path.name: path for path in etcd.iterdir()}
        images = (
            etcd_manager_image(ETCD_MANAGER_IMAGE, Path(GO_ETCD_MANAGER)),
            *(
                Image(
                    reference=f"registry.k8s.io/etcd:v{newest}",
                    file=f"etcd-{newest}.tar",
                    entry_point="/etcd",
                    members=binaries,
                )
                for newest in NEWEST_ETCD
            ),
        )
        for image in images:
            save(assets / image.file, image)
        return [image.file for image in images]

    def publish_upstream_nodeup(self) -> Path:
        """Put upstream nodeup on the web server below kops/, and return that directory."""
        directory = self._web / "kops"
        program = (kops_programs() or Path()) / "nodeup"
        directory.mkdir()
        content = program.read_bytes()
        (directory / "nodeup.xz").write_bytes(lzma.compress(content, preset=0))
        (directory / "nodeup.sha256").write_text(hashlib.sha256(content).hexdigest())
        return directory


class Member(ControlPlane):
    """A control plane machine whose etcd data is in directories, as on bare metal."""

    site: MigrationSite

    def __init__(self, bed: Bed, site: MigrationSite, index: int) -> None:
        super().__init__(bed, site, f"cp-{index}", NUMBERS[index], f"control-plane-main-{index + 1}")
        self.name = f"{CLUSTER}--main--{index}"
        self._directories = [f"/mnt/disks/{CLUSTER}--{etcd}--{index}/mnt" for etcd in ("main", "events")]

    def boot(self) -> None:
        before = "\n".join(f"mkdir -p {path} && touch {path}/please-create-new-cluster" for path in self._directories)
        self.start_clock()
        self.machine.boot(user_data=self.site.user_data(before, group=self._group))

    def run_documented_commands(self, heading: str, *, cut_off_after: float = 0) -> None:
        """Run the migration guide's commands below a heading on this machine.

        If `cut_off_after` is set, cut the power after that many seconds, and rerun the commands after the reboot.
        """
        script = commands("getting-started/migration.md", heading).replace("etcd-c", self.name)
        if cut_off_after:
            self.machine.run(f"systemd-run --unit=operator bash -c {shlex.quote(script)}")
            time.sleep(cut_off_after)
            self.machine.power_cut()
            self.machine.start()
            self.machine.wait_for_boot(400)
            eventually(
                lambda: self.machine.run(script, check=False, timeout=900).returncode == 0,
                within=600,
                what=heading,
                every=5,
            )
        else:
            self.machine.run(script, timeout=900)


@pytest.fixture
def members(executable: Path) -> Iterator[tuple[list[Member], SteadyClient, ClusterCheck]]:
    """Yield three control plane machines that run the upstream agents, and a working client on a worker."""
    with Bed("moving") as bed:
        site = MigrationSite(bed, executable, [f"{PREFIX}.{number}" for number in NUMBERS])
        site.serve(site.publish_upstream_nodeup())
        members = [Member(bed, site, index) for index in range(len(NUMBERS))]
        worker = bed.machine("worker", 21)
        try:
            for member in members:
                member.boot()
            for member in members:
                member.machine.wait_for_boot(600)
                member.wait_for_nodeup(600)
                member.wait_for_api(600)
                member.wait_for_node(within=600)
            site.serve(executable)
            members[0].wait_for_addons(addons.names(), within=400)
            enroll_and_boot_worker(bed, members[0], worker)
            worker.wait_for_boot(400)
            members[0].wait_for_node(worker, within=400)
            route_pods(bed, members[0], (worker, *(member.machine for member in members)))
            client = SteadyClient(bed.network, worker, BALANCER, site.administrator, bed.directory / "client.jsonl")
            client.wait()
            machines = (*(member.machine for member in members), worker)
            check = ClusterCheck.for_administrator(bed, site.administrator, lambda: machines)
            check.install()
            yield members, client, check
        except HarnessError:
            print(*(collect_diagnostics(member.machine) for member in members), sep="\n")
            raise


def test_migration_from_upstream_and_back_keeps_api_available(
    members: tuple[list[Member], SteadyClient, ClusterCheck],
) -> None:
    machines, client, check = members
    steps = (("Migrate a control-plane node", (2, 0, 1)), ("Roll back to the upstream agents", (1, 2, 0)))
    for heading, order in steps:
        for index in order:
            member = machines[index]
            started = time.time()
            member.start_clock()
            member.run_documented_commands(heading, cut_off_after=POWER_CUT_AFTER_SECONDS if index == order[1] else 0)
            member.wait_for_api(400)
            member.wait_for_node(within=400)
            pause = client.longest_outage("write", started)
            member.say(f"{heading}: {member.machine.name}; longest time without a write {pause:.1f} s")
            assert pause < MAX_OUTAGE_SECONDS
        check.assert_works()
