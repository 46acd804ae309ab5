"""Find the third-party libraries that are compiled into a wheel.

A wheel may describe them in SBOMs of its own (PEP 770). Most wheels do not, and those that do leave some out, so the
binaries are also searched for strings that identify a library and its version.
"""

from __future__ import annotations

import json
import re
import zipfile
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any


class UnknownContentsError(Exception):
    """A wheel has machine code that the bill of materials cannot account for."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EmbeddedLibrary:
    """A library inside a wheel. A field is "" if the wheel does not reveal it."""

    name: str
    version: str
    #: An SPDX expression.
    licence: str
    package_url: str
    #: The file in the wheel that shows the library, and how.
    evidence: str


@dataclass(frozen=True, slots=True, kw_only=True)
class _Signature:
    """Patterns for a library's strings. `version` has one group, or is empty if binaries do not hold the version."""

    marker: bytes
    version: bytes = b""


_SIGNATURES = {
    "abseil-cpp": _Signature(marker=rb"N4absl", version=rb"N4absl12lts_(\d{8})"),
    "aws-lc": _Signature(marker=rb"aws_lc_\d+_\d+_\d+_"),
    "boringssl": _Signature(marker=rb"third_party/boringssl"),
    # c-ares and libyaml store a bare version number, which counts only if the binary has no other like it,
    # besides the wheel's own version.
    "c-ares": _Signature(marker=rb"ares_init_options", version=rb"(1\.\d\d\.\d+)\0"),
    "isa-l": _Signature(marker=rb"isal_deflate"),
    "libffi": _Signature(marker=rb"ffi_tramp_"),
    "libyaml": _Signature(marker=rb"yaml_get_version_string", version=rb"\0(0\.\d+\.\d+)\0"),
    "openssl": _Signature(marker=rb"OpenSSL \d+\.\d+\.\d+ +\d+ \w+ \d{4}", version=rb"OpenSSL (\d+\.\d+\.\d+) +\d+ "),
    "re2": _Signature(marker=rb"N3re2"),
    "rust": _Signature(marker=rb"/rustc/[0-9a-f]{40}/library", version=rb"rustc version (\d+\.\d+\.\d+)"),
    "upb": _Signature(marker=rb"upb_(?:Arena|Decode)"),
    "utf8_range": _Signature(marker=rb"utf8_range"),
    "zlib": _Signature(marker=rb"flate \d[\d.]+ Copyright", version=rb"flate (\d[\d.]+) Copyright"),
}

#: Every wheel with machine code, and the signatures that its binaries match. Before you add a wheel, read its build
#: files, and add a signature for each library that it links statically and that its own SBOMs omit.
_REVIEWED_WHEELS: Mapping[str, set[str]] = {
    "cbor2": {"rust"},
    "cffi": {"libffi"},
    "charset_normalizer": set(),
    "cryptography": {"openssl", "rust"},
    "grpcio": {"abseil-cpp", "boringssl", "c-ares", "re2", "upb", "zlib"},
    "isal": {"isa-l"},
    "obstore": {"aws-lc", "rust"},
    "protobuf": {"upb", "utf8_range"},
    "psutil": set(),
    "pyyaml": {"libyaml"},
}

#: Rust embeds the path of each source file that can panic. A crate without such code leaves no trace.
_CRATE_PATH = re.compile(rb"/index\.crates\.io-[0-9a-f]+/([\w-]+?)-(\d+\.\d+\.\d+[\w.+-]*)/")
_ELF_MAGIC = b"\x7fELF"
_SBOM_PATH = re.compile(r"[^/]+\.dist-info/sboms/.*[^/]")


def list_embedded_libraries(wheel: Path) -> tuple[EmbeddedLibrary, ...]:
    """Return the libraries that are compiled into the wheel, sorted by name and version.

    Raises:
        UnknownContentsError: If the wheel has machine code and was not reviewed, its binaries no longer match the
            review, or it has an SBOM in an unknown format.
    """
    with zipfile.ZipFile(wheel) as archive:
        files = {name: archive.read(name) for name in sorted(archive.namelist())}
    binaries = {name: content for name, content in files.items() if content.startswith(_ELF_MAGIC)}
    if not binaries:
        return ()
    own_version = wheel.name.split("-")[1]
    detected = [library for name in binaries for library in _detect_libraries(name, binaries[name], own_version)]
    _check_against_review(wheel.name, binaries, {library.name for library in detected})
    declared = [library for name in files if _SBOM_PATH.fullmatch(name) for library in _parse_sbom(name, files[name])]
    if not declared:
        detected += [crate for name in binaries for crate in _detect_crates(name, binaries[name])]
    # A wheel's own description of a library replaces the detected one.
    libraries = {(library.name, library.version): library for library in (*detected, *declared)}
    return tuple(library for _, library in sorted(libraries.items()))


def _detect_libraries(path: str, binary: bytes, own_version: str) -> Iterator[EmbeddedLibrary]:
    for name, signature in _SIGNATURES.items():
        if re.search(signature.marker, binary):
            candidates = set(re.findall(signature.version, binary)) if signature.version else set()
            candidates.discard(own_version.encode())
            version = candidates.pop().decode() if len(candidates) == 1 else ""
            yield EmbeddedLibrary(
                name=name,
                version=version,
                licence="",
                package_url=f"pkg:generic/{name}@{version}".removesuffix("@"),
                evidence=f"Detected from strings in {path}.",
            )


def _detect_crates(path: str, binary: bytes) -> Iterator[EmbeddedLibrary]:
    for name, version in set(_CRATE_PATH.findall(binary)):
        yield EmbeddedLibrary(
            name=name.decode(),
            version=version.decode(),
            licence="",
            package_url=f"pkg:cargo/{name.decode()}@{version.decode()}",
            evidence=f"Detected from strings in {path}.",
        )


def _check_against_review(wheel: str, binaries: Mapping[str, bytes], detected: set[str]) -> None:
    expected = _REVIEWED_WHEELS.get(wheel.partition("-")[0].lower())
    # auditwheel copies the shared libraries that a wheel needs into NAME.libs.
    copied = [name for name in binaries if name.partition("/")[0].endswith(".libs")]
    if expected is None:
        cause = f"it has machine code ({next(iter(binaries))}) and was never reviewed"
    elif copied:
        cause = f"it now includes the shared library {copied[0]}"
    elif detected != expected:
        cause = f"expected the libraries {sorted(expected)}, but found {sorted(detected)}"
    else:
        return
    raise UnknownContentsError(
        f"cannot list the contents of {wheel}: {cause}; review the wheel and update packaging/wheel_contents.py"
    )


def _parse_sbom(path: str, content: bytes) -> Iterator[EmbeddedLibrary]:
    try:
        document = json.loads(content)
    except ValueError:
        document = None
    if not isinstance(document, dict) or document.get("bomFormat") != "CycloneDX":
        raise UnknownContentsError(f"cannot read {path}: not CycloneDX JSON; extend packaging/wheel_contents.py")
    for component in _walk_components(document):
        choices = [choice.get("expression") or choice["license"].get("id") for choice in component.get("licenses", ())]
        yield EmbeddedLibrary(
            name=component["name"],
            version=component.get("version", ""),
            # CycloneDX does not define whether all licenses of a list apply or only one.
            licence=" ".join((choices[0] or "").split()) if len(choices) == 1 else "",
            # The qualifiers include paths on the machine that built the wheel.
            package_url=component.get("purl", "").partition("?")[0],
            evidence=f"Declared in {path}.",
        )


def _walk_components(parent: Mapping[str, Any]) -> Iterator[Mapping[str, Any]]:
    """Yield all nested components, except those that only the wheel's build needed."""
    for component in parent.get("components", ()):
        if component.get("scope") != "excluded":
            yield component
            yield from _walk_components(component)
