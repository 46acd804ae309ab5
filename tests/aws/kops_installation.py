"""Create and change the cluster with the real kops, whose base URL serves this project's nodeup.

kops-controller and kops-channels are real, too. docs/design/testing.md describes the environment variables that locate
the binaries.

KOPS is the kops binary. KOPS_PROGRAMS is a directory with statically linked `kops-controller`, `channels`,
`kube-apiserver-healthcheck`, `dns-controller` and `kops-utils-cp`. The tests run a copy of kops without its built-in
hashes of Kubernetes and `ecr-credential-provider`, because they serve other builds at the official URLs.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from agents.codec.documents import dump_yaml
from tests.aws import downloads
from tests.aws.installation import (
    BUCKET,
    CLUSTER,
    CONTROL_PLANE_GROUP,
    CONTROL_PLANE_HOOK,
    EXTRA_DEVICE,
    EXTRA_MOUNT,
    INSTANCE_TYPE,
    VOLUME_GIB,
    WORKER_GROUP,
    WORKER_HOOK,
    ZONES,
    serve_downloads,
)
from tests.aws.region.account import ACCOUNT
from tests.aws.region.region import IMAGE_NAME, VPC_CIDR, Region
from tests.kubernetes import kops_files
from tests.kubernetes.assets import HELLO, kubernetes_version
from tests.kubernetes.images import Image, save
from tests.kubernetes.kops_site import CHANNEL, REGISTRY, WEB, fit_spec, plugin_variables
from tests.kubernetes.programs import CACHE, kubernetes_programs, older_kubernetes_programs
from tests.machines.harness.bed import Bed
from tests.machines.harness.shell import host
from tests.support.conda_forge import conda_forge

KOPS = os.environ.get("KOPS", "")


class KopsInstallation:
    has_real_addons = False

    def __init__(self, bed: Bed, region: Region, executable: Path) -> None:
        self._bed = bed
        self._region = region
        self._executable = executable
        self._web = serve_downloads(bed)
        self.program = downloads.copy_kops_without_hashes(Path(KOPS), bed.directory)
        (self._web / "channel").write_text(CHANNEL)
        kops_files.write_runtime(self._web)
        #: The version that the cluster is created with, and the one that it is upgraded to.
        self.kubernetes_versions = kubernetes_version(older_kubernetes_programs()), kubernetes_version()
        self._programs = dict(
            zip(self.kubernetes_versions, (older_kubernetes_programs(), kubernetes_programs()), strict=True)
        )
        region.endpoint.files |= downloads.list_files(self._programs)
        self._pushed: set[str] = set()
        self._crane = conda_forge(CACHE / "crane", ("crane",)) / "bin/crane"
        bed.network.serve(self._crane, "registry", "serve", "--address", REGISTRY, log="registry.log")
        #: The environment variables of every kops command.
        self.environment = {
            "KOPS_STATE_STORE": f"s3://{BUCKET}",
            "KOPS_CLUSTER_NAME": CLUSTER,
            **plugin_variables(self._web),
        }
        #: The version of kops itself.
        self.version = host(KOPS, "version", "--short").stdout.split()[-1]

    def create(self) -> None:
        """Create one control-plane node and one worker, both with certificate renewal hooks."""
        self.use_release(self.version)
        self.create_spec(workers=1)
        with self.editing("instancegroup", CONTROL_PLANE_GROUP) as spec:
            spec["hooks"] = [CONTROL_PLANE_HOOK]
        with self.editing("instancegroup", WORKER_GROUP) as spec:
            volume = {"device": EXTRA_DEVICE, "size": VOLUME_GIB, "encrypted": True}
            spec |= {"hooks": [WORKER_HOOK], "volumes": [volume], "volumeMounts": [EXTRA_MOUNT]}
        self.update()

    def create_spec(
        self, *, workers: int, control_planes: int = 1, networking: str = "kubenet", version: str = ""
    ) -> None:
        """Run `kops create cluster`, which spreads the workers over one instance group per zone."""
        self.kops(
            "create", "cluster", "--cloud=aws", "--dns=none", f"--networking={networking}",
            f"--zones={','.join(ZONES)}",
            f"--control-plane-zones={','.join(ZONES[:control_planes])}",
            f"--node-count={workers}", f"--network-cidr={VPC_CIDR}",
            f"--image={ACCOUNT}/{IMAGE_NAME}", f"--control-plane-size={INSTANCE_TYPE}", f"--node-size={INSTANCE_TYPE}",
            f"--channel={WEB}/channel", f"--kubernetes-version={version or self.kubernetes_versions[0]}",
        )  # fmt: skip
        with self.editing("cluster") as spec:
            fit_spec(spec, self._web)
            spec["containerd"]["registryMirrors"]["public.ecr.aws"] = [f"http://{REGISTRY}"]
            for etcd in spec["etcdClusters"]:
                for member in etcd["etcdMembers"]:
                    member["volumeSize"] = VOLUME_GIB

    def use_release(self, version: str, executable: Path | None = None) -> None:
        """Publish the agents and kops' images, and use them from now on. kops takes its version from the URL."""
        kops_files.write_base(self._web / version, version, executable or self._executable, self._region.ca_file)
        self.environment["KOPS_BASE_URL"] = f"{WEB}/{version}"

    def change_configuration(self) -> None:
        """Remove the hooks from the state store and the launch templates, without replacing any instance."""
        for group in (CONTROL_PLANE_GROUP, WORKER_GROUP):
            with self.editing("instancegroup", group) as spec:
                del spec["hooks"]
        self.update()

    def validate(self) -> None:
        assert f"Your cluster {CLUSTER} is ready" in self.kops("validate", "cluster", "--wait=10m")

    def grow_control_plane(self) -> None:
        """Add a control plane node in each of the other zones.

        This follows kops' guide "Moving from a single master to multiple HA masters".
        """
        with self.editing("cluster") as spec:
            for zone in ZONES[1:]:
                name = f"control-plane-{zone}"
                self.copy_group(CONTROL_PLANE_GROUP, name, subnets=[zone])
                for etcd in spec["etcdClusters"]:
                    etcd["etcdMembers"].append({**etcd["etcdMembers"][0], "name": zone[-1], "instanceGroup": name})
        self.update()

    def copy_group(self, source: str, name: str, **fields: object) -> None:
        """Create an instance group that differs from an existing one in these fields of its spec."""
        group = json.loads(self.kops("get", "instancegroup", source, "--output=json"))
        group["metadata"]["name"] = name
        group["spec"] |= {"nodeLabels": {"kops.k8s.io/instancegroup": name}, **fields}
        self._write("create", group)

    def upgrade_kubernetes(self) -> None:
        """Upgrade to the next minor version by replacing every instance, control planes first."""
        with self.editing("cluster") as spec:
            spec["kubernetesVersion"] = self.kubernetes_versions[1]
        # Without this flag, kops keeps the workers at the version that the control plane is running.
        self.update("--ignore-kubelet-version-skew")
        self.kops("rolling-update", "cluster", "--yes", timeout=2400)

    def update(self, *options: str) -> None:
        """Publish the images that the cluster pulls, then run `kops update cluster --yes`."""
        self.publish_images()
        self.kops("update", "cluster", "--yes", "--admin", *options)

    def publish_images(self) -> None:
        images = {image["canonical"] for image in json.loads(self.kops("get", "assets", "--output=json"))["images"]}
        images.add(HELLO)
        for reference in images - self._pushed:
            self._push(reference)
        self._pushed |= images

    def kops(self, *words: object, timeout: float = 660) -> str:
        result = self._region.run(self.program, *words, environment=self.environment, timeout=timeout)
        assert result.returncode == 0, (
            f"kops {' '.join(map(str, words))}: {result.stdout[-3000:]}\n{result.stderr[-6000:]}"
        )
        return result.stdout

    @contextmanager
    def editing(self, *kind_and_name: str) -> Iterator[dict[str, Any]]:
        """Yield the spec of a kops object, and store the changes as `kops edit` does."""
        document = json.loads(self.kops("get", *kind_and_name, "--output=json"))
        yield document["spec"]
        self._write("replace", document)

    def _write(self, verb: str, document: dict[str, Any]) -> None:
        path = self._bed.directory / "object.yaml"
        path.write_text(dump_yaml(document))
        self.kops(verb, f"--filename={path}")

    def _push(self, reference: str) -> None:
        """Put an image into the registry mirror, unless it is one of kops' own, which nodes download as archives."""
        if "/kops/" not in reference:
            self._push_image(self._build_image(reference))

    def _build_image(self, reference: str) -> Image:
        """Return the image for a reference. Addons get a program that only passes their health checks."""
        assert "@" not in reference, f"cannot serve {reference}, which is pinned to a digest"
        programs = self._programs.get(reference.rpartition(":v")[2])
        return kops_files.image(reference, programs) or kops_files.idle_image(reference)

    def _push_image(self, image: Image) -> str:
        """Put an image into the registry mirror, and return its name there."""
        name = re.sub(r"^[^/]+", REGISTRY, image.reference)
        archive = self._bed.directory / "image.tar"
        save(archive, image)
        host(self._crane, "push", archive, name, "--insecure")
        return name
