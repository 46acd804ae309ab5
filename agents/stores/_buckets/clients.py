"""The obstore clients of a bucket, and what they have found out about its service."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from datetime import timedelta
from typing import TYPE_CHECKING

from agents.stores._internal.client_options import DOWNLOAD_TIMEOUT, RETRIES
from agents.stores.invalid_keys import InvalidKeyFilter
from agents.stores.protocol import (
    REQUEST_TIMEOUT,
    StoreEntry,
)
from agents.stores.pruning import VersionPruner
from agents.stores.settings import convert_obstore_config_error

if TYPE_CHECKING:
    from obstore.store import ObjectStore as ObjectClient

    from agents.stores.history import StoreHistory
    from agents.stores.s3_requests import S3BucketClient


@dataclass(slots=True, kw_only=True)
class BucketClients:
    """The obstore clients of one bucket and its detected capabilities, shared by a store and its child stores.

    There are three clients, with different timeouts and retry counts, and each is created on first use. If two threads
    create the same client concurrently, one copy is harmlessly discarded.
    """

    #: Factory that creates a client from a request timeout and a retry count.
    make: Callable[[timedelta, int], ObjectClient]
    #: Timeout for one small request, including its retries.
    patience: timedelta = REQUEST_TIMEOUT
    made: dict[str, ObjectClient] = field(default_factory=dict)
    #: Callback that clears the cached bucket region, so that the next client looks it up again. None if there is no
    #: region lookup.
    forget_place: Callable[[], None] | None = None
    #: True if the service accepts quoted ETags in `If-Match`, False if it needs them unquoted, and None until this is
    #: known.
    quoted_tags: bool | None = None
    has_written: bool = False
    #: True if the bucket is versioned (the first write returned a version ID) and the warning that deleting frees no
    #: space has not been logged yet.
    keeps_versions: bool = False
    #: Callback that deletes all versions of an object, or None if that is not supported.
    forget: Callable[[str], None] | None = None
    #: Fallback that lists the objects below a directory, including those with invalid names. None if only obstore can
    #: list.
    list_all: Callable[[str], Iterable[StoreEntry]] | None = None
    odd_names: InvalidKeyFilter = field(default_factory=InvalidKeyFilter)
    #: Separate clients for writes, which add headers that the service rejects on other requests. None if writes need no
    #: extra headers.
    writers: BucketClients | None = None
    #: Callback that returns alternative clients for retrying a denied write, or None if a retry cannot help.
    fallback_writers: Callable[[], BucketClients | None] | None = None
    #: True if large blobs may use multipart uploads.
    multipart: bool = True
    #: The size limit of a blob if `multipart` is false, or None if the service's limit is unknown.
    max_put_bytes: int | None = None
    #: True once `agents.stores.comparing` has found that the service rejects conditional writes.
    rejects_conditions: bool = False
    #: Callback that returns a client for requests about object versions, or None if the service is not S3.
    open_bucket: Callable[[], S3BucketClient] | None = None
    #: Callback that returns the history of the objects whose names start with a text, or None if there is no history.
    open_history: Callable[[str], StoreHistory] | None = None
    #: None if overwritten versions are kept.
    pruner: VersionPruner | None = None
    has_logged_denied_abort: bool = False

    def reset(self) -> None:
        """Discard all clients, so that new ones pick up corrected settings.

        A client caches its credentials for hours, and the bucket's region and the trusted CAs forever.
        """
        self.made.clear()
        if self.writers is not None:
            self.writers.reset()
        if self.forget_place is not None:
            self.forget_place()

    def get_retrying_client(self) -> ObjectClient:
        """Return the client for idempotent requests: reads, unconditional writes, deletions and listings."""
        return self._get_or_create_client("steady", timeout=self.patience, retries=RETRIES)

    def get_single_attempt_client(self) -> ObjectClient:
        """Return the client for conditional writes, which must not be retried."""
        return self._get_or_create_client("once", timeout=self.patience, retries=0)

    def get_transfer_client(self) -> ObjectClient:
        """Return the client with a long timeout, for large transfers."""
        return self._get_or_create_client("patient", timeout=DOWNLOAD_TIMEOUT, retries=RETRIES)

    def _get_or_create_client(self, purpose: str, *, timeout: timedelta, retries: int) -> ObjectClient:
        client = self.made.get(purpose)
        if client is None:
            from obstore.exceptions import BaseError

            try:
                client = self.made[purpose] = self.make(timeout, retries)
            except (BaseError, ValueError) as error:  # Creating a client sends no request, so this is not an outage.
                raise convert_obstore_config_error(error) from None
        return client
