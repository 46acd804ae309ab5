"""Build token requests for Keystone, OpenStack's identity service, and read its service catalog. No I/O.

Only API version 3 is supported. Authentication uses either an application credential, or a user's password scoped to a
project.

Source: https://docs.openstack.org/api-ref/identity/v3/#authentication-and-token-management.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping

from agents.errors import AccessError, SpecError
from agents.secret import Secret

_Identity = dict[str, object]

#: Hint for missing credentials. kops puts the OS_* variables in etcd's manifest, and nodeup regenerates the agents'
#: configuration from that manifest on every apply.
_MISSING_CREDENTIALS_HINT = (
    "run `kops update cluster --yes` with the OS_* variables set, then `nodeup apply` on this node"
)


def get_identity_url(environment: Mapping[str, str]) -> str:
    """Return the URL of the Keystone v3 API, derived from OS_AUTH_URL.

    Raises:
        AccessError: If OS_AUTH_URL is not set.
    """
    url = environment.get("OS_AUTH_URL", "").rstrip("/")
    if not url:
        raise AccessError("cannot authenticate with OpenStack: OS_AUTH_URL is not set", hint=_MISSING_CREDENTIALS_HINT)
    return url if url.endswith("/v3") else f"{url.removesuffix('/v2.0')}/v3"


def build_token_request(environment: Mapping[str, str]) -> Secret:
    """Return the JSON body of a token request, built from the OS_* variables.

    Raises:
        AccessError: If the variables do not contain a complete set of credentials.
    """
    credential = environment.get("OS_APPLICATION_CREDENTIAL_ID")
    secret = environment.get("OS_APPLICATION_CREDENTIAL_SECRET")
    if credential and secret:
        # An application credential is already bound to a project, and Keystone rejects an explicit scope.
        identity: _Identity = {
            "methods": ["application_credential"],
            "application_credential": {"id": credential, "secret": secret},
        }
        return Secret(json.dumps({"auth": {"identity": identity}}))
    user = get_user_identity(environment)
    password = environment.get("OS_PASSWORD")
    project = get_project_scope(environment)
    if not user or not password or not project:
        raise AccessError(
            (
                "missing OpenStack credentials: set OS_APPLICATION_CREDENTIAL_ID and OS_APPLICATION_CREDENTIAL_SECRET, "
                "or a user, OS_PASSWORD and a project"
            ),
            hint=_MISSING_CREDENTIALS_HINT,
        )
    identity = {"methods": ["password"], "password": {"user": {**user, "password": password}}}
    return Secret(json.dumps({"auth": {"identity": identity, "scope": {"project": project}}}))


def find_catalog_endpoint(catalog: object, types: Collection[str], region: str) -> str:
    """Return the public URL of a service from a token's catalog. An empty `region` matches any region.

    Raises:
        SpecError: If the catalog has no matching endpoint.
    """
    for service in catalog if isinstance(catalog, list) else ():
        for endpoint in service.get("endpoints", ()) if service.get("type") in types else ():
            if endpoint.get("interface") == "public" and region in {
                "",
                endpoint.get("region"),
                endpoint.get("region_id"),
            }:
                return str(endpoint["url"]).rstrip("/")
    where = f" in region {region}" if region else ""
    raise SpecError(
        f"no public endpoint for {' or '.join(types)}{where} found in the OpenStack service catalog",
        hint="check the value of OS_REGION_NAME",
    )


def get_user_identity(environment: Mapping[str, str]) -> _Identity:
    """Return the Keystone user reference from the OS_* variables, or {} if no user is set."""
    if identity := environment.get("OS_USER_ID"):
        return {"id": identity}
    name = environment.get("OS_USERNAME")
    return {"name": name, "domain": _get_domain_reference(environment, "OS_USER_DOMAIN")} if name else {}


def get_project_scope(environment: Mapping[str, str]) -> _Identity:
    """Return the Keystone project reference from the OS_* variables, or {} if no project is set."""
    project = _get_id_or_name(environment, "OS_PROJECT", "OS_TENANT")
    return (
        {**project, "domain": _get_domain_reference(environment, "OS_PROJECT_DOMAIN")} if "name" in project else project
    )


def _get_domain_reference(environment: Mapping[str, str], prefix: str) -> _Identity:
    return _get_id_or_name(environment, prefix, "OS_DOMAIN") or {"id": "default"}


def _get_id_or_name(environment: Mapping[str, str], *prefixes: str) -> _Identity:
    """Return the first PREFIX_ID or PREFIX_NAME variable that is set, as {"id": …} or {"name": …}.

    Return {} if none of the variables is set.
    """
    names = ((kind, environment.get(f"{prefix}_{kind.upper()}")) for prefix in prefixes for kind in ("id", "name"))
    return next(({kind: value} for kind, value in names if value), {})
