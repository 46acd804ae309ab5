"""Map flags to environment variables, and validate a variable before it overrides a working setting.

A kops spec can set environment variables for etcd-manager (`etcdClusters[].manager.env`), but not flags. Upstream
ignores these variables, so an invalid variable is reported and skipped. It never prevents etcd from starting.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from urllib.parse import urlsplit

from agents.errors import SpecError
from agents.values.addresses import try_parse_ip
from etcdmanager.config.spec import expand_url_template

_STORE_URL = re.compile(r"/.*|file:///.*|(s3|do|linode|hos|scw|gs|azureblob|swift)://[^/].*")


def variable_for_flag(flag: str) -> str:
    """Return the name of a flag's variable, such as ETCD_MANAGER_BACKUP_INTERVAL for backup-interval.

    The prefix is not repeated for flags that already start with `etcd-manager-`.
    """
    return "ETCD_MANAGER_" + flag.removeprefix("etcd-manager-").replace("-", "_").upper()


def check_variable(flag: str, text: str) -> None:
    """Raise SpecError if this value for a flag would prevent the manager or etcd from starting."""
    if flag in _CHECKS:
        is_valid, expected = _CHECKS[flag]
        if not is_valid(text):
            raise SpecError(f"expected {expected}")


def _is_valid_url_list(text: str) -> bool:
    try:
        urls = [
            urlsplit(expand_url_template(item, name="name", address="::1")) for item in text.replace(",", " ").split()
        ]
        return bool(urls) and all(
            url.scheme in {"http", "https"} and url.hostname and url.port and not url.path for url in urls
        )
    except ValueError:
        return False


_CHECKS: Mapping[str, tuple[Callable[[str], object], str]] = {
    **dict.fromkeys(
        ("peer-urls", "client-urls", "quarantine-client-urls", "listen-metrics-urls"),
        (_is_valid_url_list, "URLs such as https://__name__:4001"),
    ),
    **dict.fromkeys(("address", "etcd-address"), (lambda text: try_parse_ip(text) is not None, "an IP address")),
    **dict.fromkeys(
        ("data-dir", "pki-dir", "discovery-dir", "etcd-log-file", "volume-file", "peers-file", "status-file"),
        (lambda text: text.startswith("/"), "an absolute path"),
    ),
    "backup-store": (_STORE_URL.fullmatch, "the URL of a store, such as s3://bucket/prefix"),
    "backup-spool": (lambda text: text == "none" or text.startswith("/"), "an absolute path, or none"),
    "grpc-port": (lambda text: text.strip("+-0"), "a port other than 0"),
}
