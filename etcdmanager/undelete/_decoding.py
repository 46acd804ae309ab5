"""Decode stored objects in batches, so that an unreadable object does not hide the others."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from agents.errors import AgentError
from etcdmanager.backups.keyspace import StoredValue
from etcdmanager.objects.names import ObjectKey
from etcdmanager.undelete.model import Document


def decode_readable(
    decode: Callable[[Sequence[StoredValue]], list[Document]], values: Mapping[ObjectKey, StoredValue]
) -> tuple[dict[ObjectKey, Document], dict[ObjectKey, AgentError]]:
    """Return the objects that can be decoded, and the errors of the others.

    One bad value fails a whole batch, which is then bisected. A missing encryption key is raised, because the operator
    can supply the key.
    """
    documents: dict[ObjectKey, Document] = {}
    errors: dict[ObjectKey, AgentError] = {}
    batches = [list(values)]
    while batches:
        keys = batches.pop()
        try:
            documents.update(zip(keys, decode([values[key] for key in keys]), strict=True))
        except AgentError as error:
            if error.code != "object-undecodable":
                raise
            if len(keys) == 1:
                errors[keys[0]] = error
            else:
                batches += (keys[: len(keys) // 2], keys[len(keys) // 2 :])
    return documents, errors
