"""Get the ID token of a kubeconfig user with `auth-provider: oidc`, and refresh it as client-go's provider does."""

from __future__ import annotations

import base64
import logging
import os
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from urllib.parse import quote_plus, urlencode

from agents.codec.documents import as_mapping, dump_yaml, parse_json
from agents.errors import AccessError, AgentError, SpecError, TransientError
from agents.host import strict_paths
from agents.host.atomic import durable_write
from agents.host.protocol import Host
from agents.kube.kubeconfig_merge import Entry, read_document
from agents.net.http import HttpClient, StatusError
from agents.net.proxies import ProxySettings
from agents.net.tls import create_client_context
from agents.secret import Secret

log = logging.getLogger(__name__)

#: Same as client-go's expiryDelta.
_EXPIRY_MARGIN = timedelta(seconds=10)
_TIMEOUT_SECONDS = 30


def load_id_token(host: Host, user: Entry) -> tuple[Secret, datetime | None]:
    """Return the user's ID token and its expiry. An expired token is refreshed and saved in the kubeconfig.

    Raises:
        SpecError: If the provider is not oidc.
        AccessError: If the token has expired and cannot be refreshed.
        TransientError: If the identity provider is unreachable.
    """
    where = f"{user.path}: auth-provider"
    provider = as_mapping(user.settings["auth-provider"], where=where)
    if provider.get("name") != "oidc":
        raise SpecError(f"{where} {provider.get('name')} was removed from kubectl; use a credential plugin (exec)")
    config = replace(user, settings=as_mapping(provider.get("config"), where=where))
    token = config.get_text("id-token")
    if (expires := _read_expiry(token)) is None or expires <= datetime.now(UTC):
        tokens = _refresh_tokens(host, config)
        _save_tokens(host, user, tokens)
        token = tokens["id-token"]
    return Secret(token), _read_expiry(token)


def _read_expiry(token: str) -> datetime | None:
    """Return the time at which a token must be refreshed, or None if it is not a JWT with an expiry."""
    try:
        claims = parse_json(base64.urlsafe_b64decode(token.split(".")[1] + "=="))
        return datetime.fromtimestamp(claims["exp"], UTC) - _EXPIRY_MARGIN
    except LookupError, TypeError, ValueError, OverflowError:
        return None


def _refresh_tokens(host: Host, config: Entry) -> dict[str, str]:
    """Return the new id-token and refresh-token."""
    failure = f"cannot refresh the expired OIDC token of user {config.name!r} in {config.path}"
    issuer = config.get_text("idp-issuer-url").rstrip("/")
    refresh_token = config.get_text("refresh-token")
    if not (issuer and refresh_token):
        raise AccessError(f"{failure}: refresh-token or idp-issuer-url is missing; log in again", code="kube-access")
    try:
        tls = create_client_context(config.read_data(host, "idp-certificate-authority") or None)
        client = HttpClient(
            timeout_seconds=_TIMEOUT_SECONDS, tls=tls, proxies=ProxySettings.from_environment(os.environ)
        )
        with client.open(f"{issuer}/.well-known/openid-configuration") as response:
            endpoint = parse_json(response.read())["token_endpoint"]
        granted = _request_tokens(client, endpoint, config)
        return {"id-token": granted["id_token"], "refresh-token": granted.get("refresh_token") or refresh_token}
    except StatusError as error:
        if error.code >= 500:
            raise TransientError(f"{failure}: {issuer} returned HTTP {error.code}", code="kube-transient") from error
        raise AccessError(
            f"{failure}: {issuer} returned HTTP {error.code}; log in again", code="kube-access"
        ) from error
    except OSError as error:
        raise TransientError(f"{failure}: no response from {issuer}: {error}", code="kube-transient") from error
    except (LookupError, TypeError, ValueError) as error:
        raise AccessError(f"{failure}: {issuer} returned no ID token; log in again", code="kube-access") from error


def _request_tokens(client: HttpClient, endpoint: str, config: Entry) -> Any:
    """Send the client's secret in a header, and if that fails in the form. Identity providers differ."""
    form = {"grant_type": "refresh_token", "refresh_token": config.get_text("refresh-token")}
    login = {"client_id": config.get_text("client-id"), "client_secret": config.get_text("client-secret")}
    basic = base64.b64encode(":".join(map(quote_plus, login.values())).encode()).decode()
    headers = {"Content-Type": "application/x-www-form-urlencoded"}
    try:
        response = client.open(
            endpoint,
            method="POST",
            headers={**headers, "Authorization": f"Basic {basic}"},
            body=urlencode(form).encode(),
        )
    except StatusError:
        form |= {name: value for name, value in login.items() if value}
        response = client.open(endpoint, method="POST", headers=headers, body=urlencode(form).encode())
    with response:
        return parse_json(response.read())


def _save_tokens(host: Host, user: Entry, tokens: dict[str, str]) -> None:
    """Rewrite the kubeconfig, because the old refresh token may no longer work and kubectl needs the new one."""
    try:
        document: dict[str, Any] = read_document(host, user.path)
        entry = next(entry for entry in document["users"] if entry["name"] == user.name)
        entry["user"]["auth-provider"]["config"].update(tokens)
        path = Path(user.path).resolve()
        if not strict_paths.is_file(path):
            raise SpecError("it is not a regular file")
        status = path.stat()
        durable_write(path, [dump_yaml(document).encode()], mode=status.st_mode & 0o777, uid=status.st_uid)
    except (AgentError, OSError, LookupError, TypeError, StopIteration) as error:
        log.warning("cannot save the refreshed OIDC token in %s, so you may have to log in again: %s", user.path, error)
