"""Read the state stores that a kops release expects in its integration tests.

They come from the git repository at KOPS_REPOSITORY. No copies are stored in this project.
"""

from __future__ import annotations

import io
import os
import re
import subprocess
import tarfile
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from agents.codec.documents import as_mapping, load_yaml
from agents.errors import NotFoundError
from agents.pki.keyset import Keyset, KeysetItem
from agents.secret import Secret

REPOSITORY = os.environ.get("KOPS_REPOSITORY", "")

_CLUSTERS = "tests/integration/update_cluster"
_OBJECT = re.compile(r'^resource "\w+(?:object|blob)\w*" "[^"]+" \{(.*?)^\}', re.DOTALL | re.MULTILINE)
_BOOT = re.compile(rb"kube_env\.yaml << '__EOF_KUBE_ENV'\n(.*?)\n__EOF_KUBE_ENV", re.DOTALL)


@dataclass(frozen=True, slots=True, kw_only=True)
class SampleCluster:
    """A cluster from the kops integration tests: its state store objects and its machines' boot configurations.

    Objects are indexed by URL without the scheme.
    """

    name: str
    objects: Mapping[str, bytes]
    boots: tuple[bytes, ...]
    #: The Cluster and InstanceGroup objects from which kops generated the rest.
    manifest: bytes = b""


@dataclass(frozen=True, slots=True)
class SampleBlobs:
    """The sample's objects below a URL, plus a placeholder for every keyset, because the kops tests write none."""

    url: str
    objects: Mapping[str, bytes]
    keypair_ids: Mapping[str, str]

    def read(self, key: str) -> bytes:
        """Return an object's content.

        Raises:
            NotFoundError: If the sample has no such object.
        """
        path = f"{self.url.partition('://')[2].rstrip('/')}/{key}"
        if path in self.objects:
            return self.objects[path]
        if match := re.search(r"/private/([^/]+)/keyset\.yaml$", path):
            item = KeysetItem(id=self.keypair_ids[match[1]], certificate_pem=b"PEM", key=Secret(b"KEY"))
            return Keyset(name=match[1], primary_id=item.id, items=(item,)).dump()
        raise NotFoundError(path)


def read_keypair_ids(sample: SampleCluster, instance_group: str) -> Mapping[str, str]:
    """Return the keypair IDs that an instance group's configuration pins."""
    content = read_node_config(sample, instance_group)
    pinned = as_mapping(load_yaml(content, where=instance_group), where=instance_group).get("KeypairIDs")
    return {name: str(key) for name, key in as_mapping(pinned or {}, where="KeypairIDs").items()}


def read_node_config(sample: SampleCluster, instance_group: str) -> bytes:
    """Return the nodeup.Config of an instance group."""
    return next(
        content for path, content in sample.objects.items() if path.endswith(f"/{instance_group}/nodeupconfig.yaml")
    )


def load_samples(tag: str, clusters: str) -> Iterator[SampleCluster]:
    """Yield the clusters of a release whose names match the regular expression `clusters`."""
    archive = subprocess.run(
        ["git", "-C", REPOSITORY, "archive", tag, _CLUSTERS], capture_output=True, check=True
    ).stdout
    files_by_cluster: dict[str, dict[str, bytes]] = {}
    with tarfile.open(fileobj=io.BytesIO(archive)) as opened:
        for member in opened:
            name, _, path = member.name.removeprefix(f"{_CLUSTERS}/").partition("/")
            if member.isfile() and re.fullmatch(clusters, name) and (content := opened.extractfile(member)):
                files_by_cluster.setdefault(name, {})[path] = content.read()
    for name, files in files_by_cluster.items():
        boots = tuple(
            match[1]
            for path, content in files.items()
            if path.endswith("_user_data") and (match := _BOOT.search(content))
        )
        manifest = files.get("in-v1alpha2.yaml") or files.get("in-v1alpha3.yaml", b"")
        yield SampleCluster(name=name, objects=dict(_iter_store_objects(files)), boots=boots, manifest=manifest)


def read_file(tag: str, path: str) -> bytes:
    """Return a file of a release."""
    return subprocess.run(["git", "-C", REPOSITORY, "show", f"{tag}:{path}"], capture_output=True, check=True).stdout


def read_golden_files(tag: str, case: str) -> dict[str, str]:
    """Return the text files that a release's nodeup writes in one of its builder tests, by path."""
    documents = read_file(tag, f"nodeup/pkg/model/tests/{case}/tasks.yaml").split(b"\n---\n")
    tasks = (as_mapping(load_yaml(document, where=case), where=case) for document in documents)
    return {str(task["path"]): text for task in tasks if isinstance(text := task.get("contents"), str)}


def _iter_store_objects(files: Mapping[str, bytes]) -> Iterator[tuple[str, bytes]]:
    for match in _OBJECT.finditer(files.get("kubernetes.tf", b"").decode()):
        content = re.search(r'(?:content|source)\s*= (?:file\()?"\$\{path\.module\}/([^"]+)"', match[1])
        key = re.search(r'(?:key|name)\s*= "([^"]+)"', match[1])
        if content and key:
            yield key[1], files[content[1]]
