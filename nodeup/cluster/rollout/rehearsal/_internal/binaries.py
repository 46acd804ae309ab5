"""Get the binary of a control plane component out of its image."""

from __future__ import annotations

import shutil
import tarfile
from pathlib import Path
from typing import IO

from agents.codec.documents import parse_json
from agents.errors import VerificationError
from agents.host.archives import translate_archive_errors
from agents.host.reading import read_bytes_if_exists
from nodeup.assets.image import extract_from_layers
from nodeup.assets.oci_archive import extract_archive_files
from nodeup.assets.required_images import image_archives, registry_mirrors
from nodeup.cluster.rollout.rehearsal._internal.components import Component, parse_manifest
from nodeup.resources.image_names import decompress, normalize_image_name, read_archive_image_names
from nodeup.session.model import NodeSession


def fetch_binary(session: NodeSession, component: Component, directory: Path) -> Path | None:
    """Extract a component's binary into `directory`, from an image tarball of the plan or else from the registry.

    Return None if the node already runs the image from the registry, because etcd-manager then finds the binary itself.
    """
    directory.mkdir(exist_ok=True)
    if binary := _extract_from_tarballs(session, component, directory):
        return binary
    current = read_bytes_if_exists(session.host, component.manifest)
    if current is not None and parse_manifest(component.program, current).image == component.image:
        return None
    mirrors = registry_mirrors(session.spec)
    pulled = session.context.image_files(component.image, [component.binary], session.facts.architecture, mirrors)
    return Path(shutil.move(session.host.local_path(pulled[component.binary]), directory / component.program))


def _extract_from_tarballs(session: NodeSession, component: Component, directory: Path) -> Path | None:
    image = normalize_image_name(component.image)
    plain = directory / "image.tar"
    # kops names a tarball after its program, so the first one normally has the image.
    for tarball in sorted(image_archives(session.planned), key=lambda each: component.program not in each.id):
        cached = session.context.fetch(tarball.sources, tarball.hash.removeprefix("sha256:"))
        archive = Path(session.host.local_path(cached))
        try:
            archive = plain if decompress(archive, plain) else archive
            if image in read_archive_image_names(archive):
                return extract_tarball_file(archive, image, component.binary, directory)
        finally:
            plain.unlink(missing_ok=True)
    return None


def extract_tarball_file(archive: Path, image: str, path: str, directory: Path) -> Path:
    """Extract one file of an image from a verified, uncompressed tarball in Docker's format or the OCI layout."""
    with translate_archive_errors(f"{archive} is corrupt", code="image-archive"), tarfile.open(archive, "r:") as tar:
        members = {member.name.removeprefix("./"): member for member in tar}
        if "manifest.json" not in members:
            return extract_archive_files(archive, [path], directory)[path]

        def open_member(name: str) -> IO[bytes]:
            if name not in members or (file := tar.extractfile(members[name])) is None:
                raise VerificationError(f"{archive} is corrupt: {name} is missing", code="image-archive")
            return file

        entries = parse_json(open_member("manifest.json").read())
        tagged = (entry for entry in entries if image in map(normalize_image_name, entry.get("RepoTags") or ()))
        layers = {str(number): name for number, name in enumerate(next(tagged, entries[0])["Layers"])}

        def copy_layer(number: str, target: Path) -> None:
            with target.open("wb") as copy:
                shutil.copyfileobj(open_member(layers[number]), copy, 1 << 20)

        return extract_from_layers(tuple(layers), [path], copy_layer, directory, where=f"image {image}")[path]
