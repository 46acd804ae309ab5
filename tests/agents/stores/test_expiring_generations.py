"""Test the permanent deletion of a document that has several generations."""

from __future__ import annotations

from pathlib import Path

from agents.stores.generations import GenerationLayout, GenerationStore
from agents.stores.local import LocalStore

LAYOUT = GenerationLayout(marker="marker", is_document=lambda key: key != "marker")


def test_expired_document_does_not_fall_back_to_an_earlier_generation(tmp_path: Path) -> None:
    store = GenerationStore(LocalStore(tmp_path), LAYOUT)
    store.write("document", b"first")
    store.write("other", b"kept")
    store.enable()
    store.write("document", b"second")

    store.expire("document")

    reader = GenerationStore(LocalStore(tmp_path), LAYOUT)
    assert (reader.exists("document"), reader.read("other")) == (False, b"kept")
