"""Tests of how `undelete` responds to an overloaded API server."""

from __future__ import annotations

import pytest

from agents.kube.access import KubeAccess
from agents.kube.api import KubeApi, ThrottledError
from etcdmanager.object_history.undelete.client import ParallelClient
from tests.support.http import FakeResponse, http_server

#: API Priority and Fairness rejects requests in this form (tooManyRequests in k8s.io/apiserver/pkg/server/filters).
THROTTLED = FakeResponse(status=429, body=b"Too many requests, please try again later.\n", headers={"Retry-After": "3"})


def test_throttled_request_is_repeated_after_the_delay_that_the_server_names() -> None:
    responses = iter([THROTTLED, THROTTLED, FakeResponse(body=b'{"kind": "Namespace"}')])
    delays = []
    with (
        http_server(lambda _: next(responses)) as server,
        ParallelClient(KubeApi(KubeAccess(server=server.url)), sleep=delays.append) as client,
    ):
        assert client.find("/api/v1/namespaces/shop") == {"kind": "Namespace"}
    assert delays == [3, 3]


def test_request_fails_if_the_server_keeps_throttling() -> None:
    with (
        http_server(lambda _: THROTTLED) as server,
        ParallelClient(KubeApi(KubeAccess(server=server.url)), sleep=lambda _: None) as client,
        pytest.raises(ThrottledError, match="Too many requests"),
    ):
        client.find("/api/v1/namespaces/shop")
