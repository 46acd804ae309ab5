from __future__ import annotations

import json
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agents.errors import SpecError, VerificationError
from nodeup.bundle.manifest import (
    decode_manifest,
    encode_manifest,
    state_path,
    validate_entry_path,
)
from tests.nodeup.bundle.manifests import MANIFEST


def test_manifest_round_trips() -> None:
    assert decode_manifest(encode_manifest(MANIFEST), where="x") == MANIFEST


def test_newer_manifest_format_is_reported_as_unsupported_version() -> None:
    document = json.loads(encode_manifest(MANIFEST)) | {"formatVersion": 2, "somethingNew": {}}

    with pytest.raises(SpecError, match="has format version 2, but this nodeup supports only version 1") as caught:
        decode_manifest(json.dumps(document).encode(), where="node.tar")

    assert "nodeup executable from the bundle" in caught.value.hint


@pytest.mark.parametrize("content", [b"", b"[]", b"{}", b"\xff", b'{"kind": "NodeBundle", "formatVersion": 1}'])
def test_invalid_manifest_is_rejected(content: bytes) -> None:
    with pytest.raises(VerificationError):
        decode_manifest(content, where="x")


def test_manifest_with_duplicate_entry_is_rejected() -> None:
    twice = replace(MANIFEST, entries=(*MANIFEST.entries, MANIFEST.entries[0]))

    with pytest.raises(VerificationError, match="lists assets/sha256:00_kubelet twice"):
        decode_manifest(encode_manifest(twice), where="x")


@pytest.mark.parametrize(
    "path",
    [
        "../x",
        "assets/../../etc/passwd",
        "/assets/x",
        "etc/passwd",
        "assets",
        "assets//x",
        "state/./x",
        "assets/x/",
        "",
        "state/a\0b",
    ],
)
def test_entry_path_outside_bundle_directories_is_rejected(path: str) -> None:
    with pytest.raises(VerificationError, match="not a valid path in a bundle"):
        validate_entry_path(path, where="x")


@given(
    st.sampled_from(["s3://bucket/cluster", "file:///a/b", "/a/b", "gs://b", "memory://n/p", "azureblob://a/c/p/"]),
    st.lists(
        st.from_regex(r"[a-zA-Z0-9:_-][a-zA-Z0-9:._-]*", fullmatch=True).filter(lambda part: part not in {".", ".."}),
        min_size=1,
    ),
)
def test_each_state_store_key_maps_to_valid_and_unique_path_in_bundle(url: str, parts: list[str]) -> None:
    key = "/".join(parts)
    validate_entry_path(state_path(url, key), where="x")

    assert state_path(url, key).endswith(f"/{key}")
    assert state_path(url, key) != state_path(url, f"{key}2")
    assert state_path("file:///a/b", key) == state_path("/a/b", key)
