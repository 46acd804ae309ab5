"""Tests for the image names in an archive. Expected names are from importing it into containerd 1.6 and 2.1."""

from __future__ import annotations

import bz2
import gzip
import lzma
from compression import zstd
from pathlib import Path

import pytest

from agents.errors import VerificationError
from nodeup.assets.image_names import decompress, normalize_image_name, read_archive_image_names
from tests.fakes.image_archive import docker_archive, make_tar, oci_archive

NAME = "io.containerd.image.name"
REFERENCE = "org.opencontainers.image.ref.name"
ZEROS = "sha256:" + "0" * 64


@pytest.mark.parametrize(
    ("archive", "names"),
    [
        pytest.param(docker_archive(["hello:1"]), ["docker.io/library/hello:1"], id="docker-short-name"),
        pytest.param(
            docker_archive(["a.io/b:1", "c/d"], ["e:2"]),
            ["a.io/b:1", "docker.io/c/d:latest", "docker.io/library/e:2"],
            id="many",
        ),
        pytest.param(docker_archive([]), [], id="docker-unnamed"),
        pytest.param(docker_archive(None), [], id="docker-null"),
        pytest.param(
            oci_archive({NAME: "docker.io/library/a:1", REFERENCE: "1"}),
            ["docker.io/library/a:1"],
            id="containerd-annotation",
        ),
        pytest.param(oci_archive({NAME: "a:1"}), ["a:1"], id="an-annotation-is-taken-as-it-stands"),
        pytest.param(oci_archive({REFERENCE: "localhost/b:1"}), ["localhost/b:1"], id="full-reference"),
        pytest.param(oci_archive({REFERENCE: "latest"}), [], id="tag-alone"),
        pytest.param(oci_archive(None, {NAME: "e.com/m:1"}), ["e.com/m:1"], id="one-of-two-is-named"),
        pytest.param(
            oci_archive({NAME: "e.com/oci:1"}, others=[("manifest.json", b'[{"RepoTags":["e.com/docker:1"]}]')]),
            ["e.com/oci:1"],
            id="both-forms-in-one",
        ),
    ],
)
def test_image_names_read_from_archive_match_those_that_containerd_imports(
    archive: bytes, names: list[str], tmp_path: Path
) -> None:
    (tmp_path / "a.tar").write_bytes(archive)

    assert list(read_archive_image_names(tmp_path / "a.tar")) == names


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("hello", "docker.io/library/hello:latest"),
        ("me/hello:1", "docker.io/me/hello:1"),
        ("index.docker.io/library/y:1", "docker.io/library/y:1"),
        ("docker.io/z:1", "docker.io/library/z:1"),
        ("localhost/q", "localhost/q:latest"),
        ("localhost:5000/x:2", "localhost:5000/x:2"),
        (f"example.com/hello:1@{ZEROS}", f"example.com/hello@{ZEROS}"),
    ],
)
def test_image_name_is_normalized_like_docker(text: str, name: str) -> None:
    assert normalize_image_name(text) == name


def compress_with_long_window(data: bytes) -> bytes:
    """Compress like `docker save | zstd --long=28`, which does not know the size in advance."""
    compressor = zstd.ZstdCompressor(options={zstd.CompressionParameter.window_log: 28})
    return compressor.compress(data) + compressor.flush()


@pytest.mark.parametrize(
    "compress", [gzip.compress, lzma.compress, bz2.compress, zstd.compress, compress_with_long_window]
)
def test_decompress_supports_gzip_xz_bzip2_and_zstd(compress: type, tmp_path: Path) -> None:
    archive = docker_archive(["hello:1"])
    (tmp_path / "a").write_bytes(compress(archive))

    assert decompress(tmp_path / "a", tmp_path / "plain")
    assert (tmp_path / "plain").read_bytes() == archive
    assert not decompress(tmp_path / "plain", tmp_path / "other")


@pytest.mark.parametrize("end", [b"", bytes(40)])
@pytest.mark.parametrize("compress", [gzip.compress, zstd.compress])
def test_decompress_rejects_damaged_archive(compress: type, end: bytes, tmp_path: Path) -> None:
    (tmp_path / "a").write_bytes(compress(docker_archive(["hello:1"]))[:-20] + end)

    with pytest.raises(VerificationError, match="is corrupt"):
        decompress(tmp_path / "a", tmp_path / "plain")


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"<html>",
        make_tar([("README", b"x")]),
        make_tar([("manifest.json", b"{")]),
        make_tar([("oci-layout", b"{}")]),
    ],
)
def test_invalid_image_archive_is_rejected(content: bytes, tmp_path: Path) -> None:
    (tmp_path / "a.tar").write_bytes(content)

    with pytest.raises(VerificationError, match="not a valid image archive"):
        read_archive_image_names(tmp_path / "a.tar")
