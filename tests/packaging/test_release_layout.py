"""Quick tests of the image layout and of publishing a release. test_release_tools.py checks a real build."""

from __future__ import annotations

import gzip
import hashlib
import io
import json
import os
import subprocess
import tarfile

import pytest
from bundle import _prepend_stub
from oci_image import Revision, write_image
from pack import write_archive
from parts import ROOT
from release import publish, warn_about_uncommitted_changes, write_checksums

from tests.support.signing import write_keys, write_signed_release

REVISION = Revision(version="0.4.0", commit="a" * 40, time="2026-01-02T03:04:05Z")


@pytest.fixture
def executables(tmp_path):
    """Small single-file executables whose Python is the name of their architecture."""
    for architecture in ("amd64", "arm64"):
        home = tmp_path / f"home-{architecture}"
        for name in ("bin/python3", "lib/ld-linux.so", "site/certifi/cacert.pem"):
            (home / name).parent.mkdir(parents=True)
            (home / name).write_text(architecture)
        write_archive(home, tmp_path / "payload", x86=False, last=True)
        (tmp_path / architecture).write_bytes(_prepend_stub((tmp_path / "payload").read_bytes()))
    return {architecture: tmp_path / architecture for architecture in ("arm64", "amd64")}


def read_blob(archive, descriptor):
    content = archive.extractfile(f"blobs/{descriptor['digest'].replace(':', '/')}").read()
    assert (descriptor["digest"], descriptor["size"]) == (f"sha256:{hashlib.sha256(content).hexdigest()}", len(content))
    return content


def test_image_has_one_index_with_a_non_root_image_for_each_architecture(executables, tmp_path):
    record = "Package: libssl3t64\nSource: openssl\nVersion: 3.5.1-1\nArchitecture: all\n"
    (control := tmp_path / "tree/DEBIAN/control").parent.mkdir(parents=True)
    control.write_text(record)
    deb = tmp_path / "libssl3t64_3.5.1-1_all.deb"
    subprocess.run(["dpkg-deb", "--nocheck", "--build", tmp_path / "tree", deb], check=True, capture_output=True)

    digest = write_image(tmp_path / "image.tar", executables, dict.fromkeys(executables, (deb,)), REVISION)

    with tarfile.open(tmp_path / "image.tar") as archive:
        (named,) = json.load(archive.extractfile("index.json"))["manifests"]
        assert (named["digest"], named["annotations"]["org.opencontainers.image.ref.name"]) == (digest, "0.4.0")
        descriptors = json.loads(read_blob(archive, named))["manifests"]
        for architecture, descriptor in zip(("amd64", "arm64"), descriptors, strict=True):
            manifest = json.loads(read_blob(archive, descriptor))
            config = json.loads(read_blob(archive, manifest["config"]))
            layer = gzip.decompress(read_blob(archive, manifest["layers"][0]))
            assert descriptor["platform"]["architecture"] == config["architecture"] == architecture
            assert config["rootfs"]["diff_ids"] == [f"sha256:{hashlib.sha256(layer).hexdigest()}"]
            assert config["config"]["User"] == "65532:65532"
            assert config["config"]["Labels"]["org.opencontainers.image.revision"] == REVISION.commit
            with tarfile.open(fileobj=io.BytesIO(layer)) as files:
                for name in ("opt/node-agents/bin/python3", "etc/ssl/certs/ca-certificates.crt"):
                    assert files.extractfile(name).read() == architecture.encode()
                assert files.extractfile("var/lib/dpkg/status.d/libssl3t64").read().decode() == record
                assert b"ID=debian\n" in files.extractfile("etc/os-release").read()
                writable = {file.name for file in files if not file.issym() and (file.uid or file.mode & 0o022)}
                assert writable == {"tmp", "var/tmp", "cache", "home/nonroot"}
                assert {file.mtime for file in files} == {0}


def test_checksums_omit_leftovers_and_an_unsigned_release_removes_the_old_signature(tmp_path, capsys):
    out = write_signed_release(tmp_path / "out", write_keys(tmp_path), {"arm64": b"old"})
    (staging := tmp_path / "staging").mkdir()
    (staging / "VERSION").write_text("new\n")

    write_checksums(staging, None)
    publish(staging, out)

    assert subprocess.check_output(["sha256sum", "--check", "--strict", "SHA256SUMS"], cwd=out) == b"VERSION: OK\n"
    assert not (out / "SHA256SUMS.sig").exists()
    assert (out / "linux/arm64/nodeup").read_bytes() == b"old"
    assert "omits 2 files" in capsys.readouterr().err


@pytest.mark.parametrize(("name", "warning"), [("packaging/parts.lock", "ARE used"), ("nodeup/cli.py", "not included")])
def test_release_reports_whether_an_uncommitted_change_is_used(tmp_path, monkeypatch, capsys, name, warning):
    (tmp_path / name).parent.mkdir()
    (tmp_path / name).touch()
    subprocess.run("git init --quiet && git add .", shell=True, cwd=tmp_path, check=True)  # noqa: S602
    monkeypatch.setattr("release.ROOT", tmp_path)

    warn_about_uncommitted_changes()

    (line,) = capsys.readouterr().err.splitlines()
    assert warning in line


def test_make_release_refuses_a_key_that_would_be_published(tmp_path):
    (out := tmp_path / "my release").mkdir()
    command = ["make", "-o", ".venv/.complete", "release", f"RELEASE={out}", f"SIGNING_KEY={write_keys(out).private}"]

    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False, timeout=60)

    assert (done.returncode, "is to be published" in done.stderr) == (2, True), done.stderr
    assert sorted(os.listdir(out)) == ["signing.key", "signing.pub"]  # noqa: PTH208
