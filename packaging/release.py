#!/usr/bin/env python3
"""Write a release directory that any static web server or bucket can serve as kops' base URL (see installing.md).

    packaging/release.py DIR [--kops 1.37.0] [--architecture amd64] [--signing-key FILE]

The directory also gets the wheel, the container image, the recorder's unit and manifest, and the checksums of all files
with their signature. The release has the agents of the last commit. The build is reproducible, including
the signature.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import os
import subprocess
import sys
import tarfile
import tempfile
import tomllib
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent))
sys.path.insert(1, str(Path(__file__).resolve().parent.parent))
import kops_files
from bill_of_materials import build_spdx_document, collect_license_texts, read_component
from bundle import build_executable, build_wheel, open_payload
from oci_image import Revision, write_image
from parts import ARCHITECTURES, CACHE, LOCK, ROOT, LockedFileUnavailableError, fetch_locked_files, parse_lock

from agents.errors import AgentError, SpecError
from agents.host.atomic import durable_copy
from agents.pki.signatures import SIGNATURE_SUFFIX, SigningKey, read_signing_key
from nodeup.assets.signed_release import CHECKSUMS_FILE, VERSION_FILE

SIGNATURE_FILE = CHECKSUMS_FILE + SIGNATURE_SUFFIX
#: nodeup does not install these files, because the recorder runs on clusters that do not use nodeup.
RECORDER_FILES = ("systemd/etcd-manager-record@.service", "packaging/kubernetes/etcd-manager-record.yaml")


def write_release(out: Path, architectures: tuple[str, ...], kops: str, key: SigningKey | None = None) -> None:
    """Build the release and write it to `out`. A failed build leaves `out` unchanged."""
    warn_about_uncommitted_changes()
    CACHE.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=CACHE) as directory:
        source = Path(directory, "source")
        staging = Path(directory, "release")
        revision = export_last_commit(source)
        for architecture in architectures:
            print(f"release: {architecture}", file=sys.stderr)
            target = staging / "linux" / architecture
            build_executable(target, architecture, source=source, exact=True)
            # kops 1.37 requests the checksum of the compressed file.
            (target / "nodeup.xz.sha256").write_text(hash_file(target / "nodeup.xz") + "\n")
            write_sbom_and_licenses(target, architecture, commit=revision.commit[:12], time=revision.time)
            if kops:
                kops_files.copy_release_files(kops, staging, architecture)
        build_wheel(staging, source)
        executables = {architecture: staging / "linux" / architecture / "nodeup" for architecture in architectures}
        parts = {architecture: fetch_locked_files(architecture, exact=True) for architecture in architectures}
        digest = write_image(staging / f"node-agents-{revision.version}.oci.tar", executables, parts, revision)
        print(f"release: the image has the digest {digest}", file=sys.stderr)
        for name in RECORDER_FILES:
            (staging / Path(name).name).write_bytes((source / name).read_bytes())
        (staging / VERSION_FILE).write_text(f"{revision.version} (commit {revision.commit})\n")
        write_checksums(staging, key)
        publish(staging, out)


def warn_about_uncommitted_changes() -> None:
    """Report which changes the release includes. The build scripts and parts.lock are read from the working tree."""
    status = ("status", "--porcelain", "--untracked-files=no", "--")
    if run_git(*status, ":(exclude)packaging"):
        print("release: building the last commit; uncommitted changes to the agents are not included", file=sys.stderr)
    if run_git(*status, "packaging"):
        print(
            f"release: uncommitted changes in packaging/ ARE used, so the commit in {VERSION_FILE} may not reproduce "
            "this release; commit them before you publish it",
            file=sys.stderr,
        )


def export_last_commit(source: Path) -> Revision:
    """Write the files of the last commit to the directory `source`, and return the commit's details."""
    # The length of an abbreviated hash would depend on the clone.
    commit, time = run_git("log", "-1", "--format=%H %cd", "--date=format-local:%Y-%m-%dT%H:%M:%SZ").split()
    export = source.with_suffix(".tar")
    run_git("-c", "tar.umask=022", "archive", "--output", str(export), commit)
    with tarfile.open(export) as archive:
        archive.extractall(source, filter="data")
    version = tomllib.loads((source / "pyproject.toml").read_text())["project"]["version"]
    return Revision(version=version, commit=commit, time=time)


def write_checksums(staging: Path, key: SigningKey | None) -> None:
    """Write the checksums of all files in `staging`, and their signature if there is a key."""
    checksums = staging / CHECKSUMS_FILE
    checksums.write_text("".join(f"{hash_file(staging / name)}  {name}\n" for name in list_files(staging)))
    if key is not None:
        (staging / SIGNATURE_FILE).write_bytes(key.sign(hash_file(checksums)))


def publish(staging: Path, out: Path) -> None:
    """Copy the release to `out`. Each file is replaced atomically, because machines may be downloading from there.

    Other files in `out` are kept, but the checksums do not list them: the signature must cover only this build.
    """
    names = list_files(staging)
    (out / SIGNATURE_FILE).unlink(missing_ok=True)
    for name in sorted(names, key=lambda name: name.startswith(CHECKSUMS_FILE)):
        (out / name).parent.mkdir(parents=True, exist_ok=True)
        durable_copy(staging / name, out / name, mode=(staging / name).stat().st_mode & 0o777)
    if others := sorted(set(list_files(out)) - set(names)):
        print(
            f"release: {CHECKSUMS_FILE} omits {len(others)} files in {out} that are not from this build, "
            f"such as {others[0]}",
            file=sys.stderr,
        )


def list_files(directory: Path) -> list[str]:
    """Return the sorted relative paths of all files below a directory."""
    return sorted(str(path.relative_to(directory)) for path in directory.rglob("*") if path.is_file())


def hash_file(path: Path) -> str:
    """Return the hexadecimal SHA-256 of a file."""
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def write_sbom_and_licenses(target: Path, architecture: str, *, commit: str, time: str) -> None:
    """Write the bill of materials and the license texts next to the nodeup executable."""
    files = {path.name: path for path in fetch_locked_files(architecture, exact=True)}
    parts = [part for part in parse_lock(LOCK.read_text()) if part.architecture == architecture]
    bill = build_spdx_document(
        [read_component(part, files[part.file]) for part in parts],
        version=commit, sha256=(target / "nodeup.sha256").read_text().strip(), created=time,
    )  # fmt: skip
    (target / "nodeup.spdx.json").write_text(json.dumps(bill, indent=1) + "\n")
    with (
        tempfile.TemporaryDirectory(dir=CACHE) as directory,
        open_payload(target / "nodeup") as inside,
    ):
        others = (entry for entry in inside if not entry.name.startswith("site/node_agents-"))
        notices = (entry for entry in others if entry.name.startswith("licences") or ".dist-info/" in entry.name)
        inside.extractall(directory, notices, filter="data")
        text = collect_license_texts(Path(directory))
    (target / "nodeup.licences.txt").write_text((ROOT / "LICENSE").read_text().rstrip() + "\n\n" + text)


def read_key_outside(path: str, out: Path) -> SigningKey:
    """Read the signing key. Refuse a key inside the release directory, because it would be published."""
    key = read_signing_key(path, os.environ)
    if Path(path).resolve().is_relative_to(out.resolve()):
        raise SpecError(f"the signing key {path} is inside {out}, which is to be published", hint="move the key")
    return key


def run_git(*arguments: str) -> str:
    """Run git in this repository with the time zone set to UTC, and return its output."""
    return subprocess.run(
        ["git", "-C", ROOT, *arguments], check=True, capture_output=True, text=True, env={"TZ": "UTC"}
    ).stdout.strip()


def main() -> int:
    """Write the release directory and print the next step."""
    parser = argparse.ArgumentParser(description="Write a directory that serves as kops' base URL.")
    parser.add_argument("directory", type=Path)
    parser.add_argument(
        "--kops",
        default="",
        metavar="RELEASE",
        help="also copy upstream's pod images from this kops release: a version, a URL or a directory",
    )
    parser.add_argument(
        "--architecture",
        action="append",
        choices=sorted(ARCHITECTURES),
        help="CPU architecture of the nodes (default: all)",
    )
    parser.add_argument(
        "--signing-key",
        metavar="FILE",
        help="sign the checksums with this ECDSA P-256 private key; SIGNING_KEY_PASSWORD decrypts an encrypted key",
    )
    options = parser.parse_args()
    os.umask(0o022)  # The wheel records the modes of its files, and a web server must be able to read the release.
    try:
        key = None if options.signing_key is None else read_key_outside(options.signing_key, options.directory)
        options.directory.mkdir(parents=True, exist_ok=True)
        write_release(options.directory, tuple(options.architecture or ARCHITECTURES), options.kops, key)
    except (LockedFileUnavailableError, kops_files.KopsReleaseError, AgentError, OSError) as error:
        print("; ".join(filter(None, (f"release: {error}", getattr(error, "hint", "")))), file=sys.stderr)
        return 1
    print(f"wrote {options.directory}")
    if key is None:
        print("note: this release is UNSIGNED; set SIGNING_KEY=FILE to sign it")
    else:
        print(f"signed {CHECKSUMS_FILE} with the key {key.public_key.fingerprint}")
    print(f"next: copy {options.directory} to a web server or a bucket, and run: nodeup preflight --agents URL")
    if options.kops:
        print("it has kops' pod images, so its URL also works as KOPS_BASE_URL")
    return 0


if __name__ == "__main__":
    sys.exit(main())
