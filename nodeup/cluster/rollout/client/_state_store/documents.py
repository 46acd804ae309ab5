"""Read kops' API objects from the state store."""

from __future__ import annotations

from collections.abc import Mapping

from agents.errors import NotFoundError, none_on_error
from agents.stores.url import open_blob
from nodeup.spec.section import Section


def read_object(url: str, environment: Mapping[str, str]) -> Section:
    """Return a kops API object, or an empty section if it does not exist."""
    store, key = open_blob(url, environment=environment)
    content = none_on_error(NotFoundError, lambda: store.read(key))
    return Section.parse(content or b"", where=url)
