"""Tests for finding one member among several that share a client URL."""

from __future__ import annotations

import pytest

from etcdmanager.etcd.addresses import locate_member_urls


@pytest.mark.parametrize(
    ("own", "expected"),
    [
        ("https://etcd-cilium-a.internal.example.com:2382", "https://etcd-cilium-a.internal.example.com:4003"),
        ("http://[fd00::1]:2382", "https://[fd00::1]:4003"),
        ("10.0.0.1:3991", "https://10.0.0.1:4003"),
        ("[fd00::1]:3991", "https://[fd00::1]:4003"),
    ],
)
def test_shared_client_url_gets_the_members_own_host(own: str, expected: str) -> None:
    assert locate_member_urls(["https://api.internal.example.com:4003"], at=[own]) == (expected,)
