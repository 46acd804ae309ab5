"""Generate the SPDX 2.3 bill of materials and the combined license text for the single-file executable."""

from __future__ import annotations

import re
import zipfile
from collections.abc import Sequence
from dataclasses import dataclass
from email.parser import HeaderParser
from pathlib import Path
from urllib.parse import quote

from parts import DEBIAN_VERSION, PYTHON_DEBIAN_VERSION, PYTHON_SUITE, SUITE_DEBS, LockedFile
from private_apt import run
from wheel_contents import EmbeddedLibrary, list_embedded_libraries

#: Matches the license and notice files in a wheel's metadata, which must be distributed with the executable.
_NOTICE = re.compile(r"(?i)(licen[cs]e|copying|notice|authors)")

#: Matches the metadata fields that describe the license and origin of a wheel that has no license file.
_LICENSE_METADATA_FIELD = re.compile(r"License|Classifier: License|Author|Home-page|Project-URL")

#: Trivy scans Debian packages only if the document names their distribution, which it recognizes by this ID's prefix.
_DEBIAN_ID = "SPDXRef-OperatingSystem-debian"


@dataclass(frozen=True, slots=True, kw_only=True)
class BundledComponent:
    """A bundled third-party file with its metadata. `licence` is an SPDX expression, or "" if it declares none."""

    part: LockedFile
    name: str
    version: str
    licence: str
    #: The source package of a Debian package, under which Debian publishes its security advisories.
    source_package: str = ""
    source_version: str = ""
    embedded: tuple[EmbeddedLibrary, ...] = ()


def read_component(part: LockedFile, file: Path) -> BundledComponent:
    """Read a component's metadata. Only wheels can declare an SPDX expression, unlike Debian and source packages.

    Raises:
        UnknownContentsError: If the file is a wheel with machine code of unknown origin.
    """
    name, _, version = part.specification.replace("==", "=").partition("=")
    licence = ""
    source_package = ""
    source_version = ""
    embedded = ()
    if file.suffix == ".whl":
        with zipfile.ZipFile(file) as wheel:
            metadata = next(entry for entry in wheel.namelist() if re.fullmatch(r"[^/]+\.dist-info/METADATA", entry))
            licence = HeaderParser().parsestr(wheel.read(metadata).decode())["License-Expression"] or ""
        embedded = list_embedded_libraries(file)
    elif file.suffix == ".deb":
        source = run("dpkg-deb", "--show", "--showformat=${source:Package} ${source:Version}", str(file))
        source_package, source_version = source.split()
    return BundledComponent(
        part=part, name=name, version=version, licence=licence, embedded=embedded,
        source_package=source_package, source_version=source_version,
    )  # fmt: skip


def format_package_url(bundled: BundledComponent) -> str:
    """Return the component's package URL (purl), which scanners use to look up known vulnerabilities."""
    if bundled.part.file.endswith(".deb"):
        # Grype and Syft read the distribution as NAME-VERSION, and do not recognize a code name alone.
        source = bundled.source_package or bundled.name
        release = PYTHON_DEBIAN_VERSION if bundled.name in SUITE_DEBS[PYTHON_SUITE] else DEBIAN_VERSION
        qualifiers = f"arch={bundled.part.architecture}&distro=debian-{release}&upstream={source}"
        return f"pkg:deb/debian/{quote(bundled.name)}@{quote(bundled.version)}?{qualifiers}"
    return f"pkg:pypi/{bundled.name.lower().replace('_', '-')}@{bundled.version}"


def build_spdx_document(
    components: Sequence[BundledComponent], *, version: str, sha256: str, created: str
) -> dict[str, object]:
    """Return the SPDX document for an executable with digest `sha256` and commit time `created` (RFC 3339, UTC)."""
    own_id = _format_id("nodeup")
    packages = [_describe_package(own_id, "node-agents", version, "Apache-2.0", "") | _describe_checksum(sha256)]
    debian = _describe_package(_DEBIAN_ID, "debian", DEBIAN_VERSION, "", "")
    packages.append(debian | {"primaryPackagePurpose": "OPERATING_SYSTEM"})
    relationships = [("SPDXRef-DOCUMENT", "DESCRIBES", own_id), (own_id, "CONTAINS", _DEBIAN_ID)]
    for bundled in components:
        bundled_id = _format_id(bundled.name)
        packages.append(
            _describe_package(bundled_id, bundled.name, bundled.version, bundled.licence, format_package_url(bundled))
            | {"packageFileName": bundled.part.file}
            | _describe_checksum(bundled.part.sha256)
            | _describe_source_package(bundled)
        )
        relationships.append((own_id, "CONTAINS", bundled_id))
        for library in bundled.embedded:
            library_id = _format_id(bundled.name, library.name, library.version)
            packages.append(
                _describe_package(library_id, library.name, library.version, library.licence, library.package_url)
                | {"sourceInfo": library.evidence}
            )
            relationships.append((bundled_id, "CONTAINS", library_id))
    return {
        "spdxVersion": "SPDX-2.3",
        "dataLicense": "CC0-1.0",
        "SPDXID": "SPDXRef-DOCUMENT",
        "name": f"nodeup-{version}",
        "documentNamespace": f"https://spdx.org/spdxdocs/nodeup-{sha256}",
        "creationInfo": {"created": created, "creators": ["Tool: node-agents-release"]},
        "packages": packages,
        "relationships": [
            {"spdxElementId": subject, "relationshipType": kind, "relatedSpdxElement": related}
            for subject, kind, related in relationships
        ],
    }


def collect_license_texts(home: Path) -> str:
    """Return all license notices of an unpacked runtime as one text, each under the name of its component."""
    notices = {
        path.relative_to(home / "licences").as_posix(): path
        for path in (home / "licences").rglob("*")
        if path.is_file()
    }
    texts = {name: path.read_text(errors="replace") for name, path in notices.items()}
    for metadata in (home / "site").glob("*.dist-info"):
        notice_files = [path for path in metadata.rglob("*") if path.is_file() and _NOTICE.match(path.name)]
        name = metadata.name.removesuffix(".dist-info")
        texts |= {f"{name}/{path.relative_to(metadata)}": path.read_text(errors="replace") for path in notice_files}
        if not notice_files:
            lines = [
                line for line in (metadata / "METADATA").read_text().splitlines() if _LICENSE_METADATA_FIELD.match(line)
            ]
            texts[name] = "\n".join(("This package includes no license text. Its metadata states:", *lines))
    return "".join(f"{'=' * 100}\n{name}\n{'=' * 100}\n\n{text.rstrip()}\n\n" for name, text in sorted(texts.items()))


def _format_id(*words: str) -> str:
    return re.sub(r"[^A-Za-z0-9.-]", "-", "-".join(("SPDXRef", *filter(None, words))))


def _describe_package(spdx_id: str, name: str, version: str, licence: str, package_url: str) -> dict[str, object]:
    reference = {"referenceCategory": "PACKAGE-MANAGER", "referenceType": "purl", "referenceLocator": package_url}
    return {
        "SPDXID": spdx_id,
        "name": name,
        **({"versionInfo": version} if version else {}),
        "downloadLocation": "NOASSERTION",
        "filesAnalyzed": False,
        "licenseDeclared": licence or "NOASSERTION",
        "licenseConcluded": "NOASSERTION",
        "copyrightText": "NOASSERTION",
        **({"externalRefs": [reference]} if package_url else {}),
    }


def _describe_source_package(bundled: BundledComponent) -> dict[str, object]:
    """Return a Debian package's source in the wording that Trivy parses. Trivy ignores the purl's `upstream`."""
    if not bundled.source_package:
        return {}
    return {"sourceInfo": f"built package from: {bundled.source_package} {bundled.source_version}"}


def _describe_checksum(sha256: str) -> dict[str, object]:
    return {"checksums": [{"algorithm": "SHA256", "checksumValue": sha256}]}
