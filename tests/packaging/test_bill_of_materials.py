"""Test that the bill of materials includes the libraries inside wheels."""

from __future__ import annotations

import json
import subprocess
import zipfile
from pathlib import Path

import pytest
from bill_of_materials import build_spdx_document, read_component
from parts import ARCHITECTURES, CACHE, LOCK, LockedFile, fetch_locked_files, parse_lock
from runtime import unpack_wheels
from wheel_contents import UnknownContentsError, list_embedded_libraries

from tests.support.conda_forge import conda_forge

ELF = b"\x7fELF\0"
LIBYAML = ELF + b"yaml_get_version_string\0"
SBOM = "x.dist-info/sboms/x.json"


def write_wheel(directory: Path, name: str, files: dict[str, bytes]) -> Path:
    path = directory / f"{name}-0.9.0-cp313-abi3-manylinux2014_x86_64.whl"
    with zipfile.ZipFile(path, "w") as wheel:
        for entry, content in {"x.dist-info/METADATA": b"", **files}.items():
            wheel.writestr(entry, content)
    return path


def build_document(parts: dict[LockedFile, Path]) -> dict:
    components = [read_component(part, file) for part, file in parts.items()]
    return build_spdx_document(components, version="1", sha256="0" * 64, created="2026-01-01T00:00:00Z")


def list_contents(document: dict, container: str) -> dict[str, dict]:
    packages = {package["SPDXID"]: package for package in document["packages"]}
    links = (link for link in document["relationships"] if link["spdxElementId"] == f"SPDXRef-{container}")
    return {package["name"]: package for package in (packages[link["relatedSpdxElement"]] for link in links)}


@pytest.mark.parametrize(
    ("strings", "version"),
    [(b"0.2.77\0", "0.2.77"), (b"0.2.77\0\x000.9.0\0", "0.2.77"), (b"0.2.77\0\x000.3.1\0", ""), (b"", "")],
    ids=["one", "beside-the-wheels-own", "ambiguous", "none"],
)
def test_version_is_read_from_the_binary_and_never_guessed(strings: bytes, version: str, tmp_path: Path) -> None:
    (library,) = list_embedded_libraries(write_wheel(tmp_path, "pyyaml", {"yaml/_yaml.so": LIBYAML + strings}))
    assert (library.name, library.version) == ("libyaml", version)


def test_components_of_a_wheels_sbom_are_included_except_build_tools(tmp_path: Path) -> None:
    nested = {"name": "ring", "version": "2", "licenses": [{"license": {"id": "ISC"}}]}
    components = [
        {"name": "rustls", "version": "1", "purl": "pkg:cargo/rustls@1?download_url=file://.", "components": [nested]},
        {"name": "cc", "version": "3", "scope": "excluded"},
    ]
    sbom = json.dumps({"bomFormat": "CycloneDX", "components": components}).encode()
    wheel = write_wheel(tmp_path, "pyyaml", {"yaml/_yaml.so": LIBYAML, SBOM: sbom})

    document = build_document({LockedFile(architecture="amd64", file=wheel.name, sha256="0" * 64): wheel})

    contents = list_contents(document, "pyyaml")
    assert set(contents) == {"libyaml", "ring", "rustls"}
    assert contents["ring"]["licenseDeclared"] == "ISC"
    assert contents["rustls"]["externalRefs"][0]["referenceLocator"] == "pkg:cargo/rustls@1"


@pytest.mark.parametrize(
    ("name", "files", "message"),
    [
        ("newcomer", {"newcomer/tool": ELF}, "never reviewed"),
        ("pyyaml", {"yaml/_yaml.so": ELF}, r"but found \[\]"),
        ("pyyaml", {"yaml/_yaml.so": LIBYAML + b"third_party/boringssl"}, "but found .*boringssl"),
        ("pyyaml", {"yaml/_yaml.so": LIBYAML, "pyyaml.libs/libnew.so.1": ELF}, "libnew.so.1"),
        ("pyyaml", {"yaml/_yaml.so": LIBYAML, SBOM: b"SPDXVersion: SPDX-2.3"}, "not CycloneDX"),
    ],
)
def test_build_fails_if_a_wheel_has_unknown_contents(name: str, files: dict, message: str, tmp_path: Path) -> None:
    with pytest.raises(UnknownContentsError, match=message):
        unpack_wheels((write_wheel(tmp_path, name, files),), tmp_path / "site")


def test_crates_are_detected_in_a_wheel_that_has_no_sbom(tmp_path: Path) -> None:
    paths = b"/rustc/" + b"0" * 40 + b"/library\0/src/index.crates.io-1949cf8c6b5b557f/num-bigint-0.4.8/src/lib.rs"
    libraries = list_embedded_libraries(write_wheel(tmp_path, "cbor2", {"cbor2/_cbor2.so": ELF + paths}))
    assert [each.package_url for each in libraries] == ["pkg:cargo/num-bigint@0.4.8", "pkg:generic/rust"]


def test_pure_python_wheel_needs_no_review(tmp_path: Path) -> None:
    assert list_embedded_libraries(write_wheel(tmp_path, "newcomer", {"newcomer.py": b""})) == ()


def test_debian_package_has_the_distribution_and_source_that_scanners_need(tmp_path: Path) -> None:
    """The formats are those of Trivy's pkg/sbom/spdx/unmarshal.go and Grype's distroFromPURL."""
    (control := tmp_path / "tree/DEBIAN/control").parent.mkdir(parents=True)
    control.parent.chmod(0o755)
    control.write_text("Package: libssl3t64\nSource: openssl (3.5.1-1)\nVersion: 3.5.1-1+b1\nArchitecture: amd64\n")
    deb = tmp_path / "libssl3t64_3.5.1-1+b1_amd64.deb"
    subprocess.run(["dpkg-deb", "--build", tmp_path / "tree", deb], check=True, capture_output=True)
    base_files = next(part for part in parse_lock(LOCK.read_text()) if part.file.startswith("base-files_"))
    release = base_files.file.removeprefix("base-files_").partition(".")[0]

    document = build_document({LockedFile(architecture="amd64", file=deb.name, sha256="0" * 64): deb})

    contents = list_contents(document, "nodeup")
    assert contents["debian"]["SPDXID"].startswith("SPDXRef-OperatingSystem")
    assert contents["debian"]["versionInfo"] == release
    assert contents["libssl3t64"]["sourceInfo"] == "built package from: openssl 3.5.1-1"
    assert f"&distro=debian-{release}&" in contents["libssl3t64"]["externalRefs"][0]["referenceLocator"]


@pytest.mark.release
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("architecture", ARCHITECTURES)
def test_document_of_locked_files_is_valid_spdx_and_lists_every_tls_stack(architecture: str, tmp_path: Path) -> None:
    files = {path.name: path for path in fetch_locked_files(architecture, exact=True)}
    locked = (part for part in parse_lock(LOCK.read_text()) if part.architecture == architecture)
    document = build_document({part: files[part.file] for part in locked})

    assert "upstream=openssl" in list_contents(document, "nodeup")["libssl3t64"]["externalRefs"][0]["referenceLocator"]
    assert {"openssl", "openssl-sys"} <= set(list_contents(document, "cryptography"))
    assert {"rustls", "aws-lc"} <= set(list_contents(document, "obstore"))
    assert {"pyo3", "rust"} <= set(list_contents(document, "cbor2"))
    in_grpc = list_contents(document, "grpcio")
    assert "boringssl" in in_grpc
    assert all(in_grpc[name].get("versionInfo") for name in ("abseil-cpp", "c-ares", "zlib"))

    # One of the validator's dependencies cannot be imported on Python 3.15.
    tools = conda_forge(CACHE.parent / "spdx/tools", ("spdx-tools", "python=3.13"))
    (path := tmp_path / "nodeup.spdx.json").write_text(json.dumps(document))
    subprocess.run([tools / "bin/python", tools / "bin/pyspdxtools", "--infile", path], check=True)
