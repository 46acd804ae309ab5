"""Call OpenStack services with a Keystone token and the service catalog that comes with it.

Source for API behavior: https://docs.openstack.org/api-ref/identity/v3/.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from typing import Any

from agents._user_input.library_files import refuse_oversized_files
from agents.clouds.keystone import build_token_request, find_catalog_endpoint, get_identity_url
from agents.clouds.rest import RestApi, RestRequest
from agents.codec.documents import parse_json
from agents.errors import AccessError, TransientError
from agents.secret import Secret

PERMISSION_HINT = (
    "the OS_* credentials must be valid for this instance's project and have a role that can attach volumes (such as "
    "the role named member)"
)
_TRUE_VALUES = frozenset({"1", "t", "true"})


class OpenStackService(Enum):
    """An OpenStack service and its type names in the catalog (https://service-types.openstack.org/)."""

    COMPUTE = ("compute",)
    VOLUMES = ("volumev3", "block-storage", "block-store")


@dataclass(frozen=True, slots=True, kw_only=True)
class _KeystoneSession:
    token: Secret
    catalog: object


class OpenStackApi:
    """An OpenStack API client that reuses its token until the token is rejected."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self._environment = environment
        self._session: _KeystoneSession | None = None

    def call(self, service: OpenStackService, call: RestRequest, *, ends: float) -> dict[str, Any]:
        """Call a service and return the response body.

        If a cached token is rejected, the call is retried once with a new token. This raises the same errors as
        `RestApi.call`.
        """
        # Take the token out of the cache until the call succeeds. A failure may mean that the service's endpoint has
        # changed, and only a new token comes with an updated catalog.
        session = self._session
        self._session = None
        if session is not None:
            # Fall back to a new token if the cached token is rejected. Tokens expire (after an hour by default) and are
            # revoked together with their credentials.
            with suppress(AccessError):
                return self._call_with_session(session, service, call, ends)
        return self._call_with_session(self._authenticate(ends), service, call, ends)

    def _call_with_session(
        self, session: _KeystoneSession, service: OpenStackService, call: RestRequest, ends: float
    ) -> dict[str, Any]:
        url = find_catalog_endpoint(session.catalog, service.value, self._environment.get("OS_REGION_NAME", ""))
        response = self._build_rest_client(service.value[0], url).call(call, token=session.token, ends=ends)
        self._session = session
        return response

    def _authenticate(self, ends: float) -> _KeystoneSession:
        body = parse_json(build_token_request(self._environment).reveal())
        call = RestRequest(method="POST", path="auth/tokens", body=body, remedy=PERMISSION_HINT)
        reply = self._build_rest_client("identity", get_identity_url(self._environment)).send_request(
            call, token=None, ends=ends
        )
        token = reply.headers.get("X-Subject-Token")
        token_details = reply.document.get("token")
        if not token or not isinstance(token_details, dict):
            raise TransientError("the OpenStack identity service returned an invalid token response")
        return _KeystoneSession(token=Secret(token), catalog=token_details.get("catalog"))

    def _build_rest_client(self, name: str, url: str) -> RestApi:
        insecure = self._environment.get("KOPS_OS_TLS_INSECURE_SKIP_VERIFY", "").casefold() in _TRUE_VALUES
        refuse_oversized_files(self._environment)
        trust = False if insecure else self._environment.get("OS_CACERT") or None
        return RestApi(name, url, self._environment, header="X-Auth-Token", scheme="", trust=trust)
