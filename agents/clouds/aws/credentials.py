"""Fetch and renew the keys of an AWS identity. All AWS clients of a process share the keys.

Configured keys and the instance's role, which nodes use, do not load botocore.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from agents.clouds.aws.config import AwsConfig
from agents.clouds.aws.identity import AwsIdentity, AwsKeys, ConsoleLogin, CredentialProcess, InstanceRole, Role
from agents.clouds.login import RenewedCredential, make_login_error, run_credential_program
from agents.codec.documents import parse_json
from agents.errors import AccessError, AgentError, TransientError
from agents.host.user_files import read_user_file

#: The same as botocore's timeout for the metadata service.
_METADATA_CONNECT_SECONDS = 1
#: The AWS CLI renews the keys of an `aws login` session only if they expire within this time.
_LOGIN_RENEWAL = timedelta(minutes=5)
#: The keys that this process has fetched, by identity and home directory.
_fetched: dict[tuple[AwsIdentity, str], RenewedCredential[AwsKeys]] = {}


def resolve_keys(identity: AwsIdentity, config: AwsConfig) -> AwsKeys:
    """Return valid keys for an identity.

    Raises:
        AccessError: If the user must log in, or may not assume the role.
        TransientError: If the service that issues the keys is unavailable.
    """
    if isinstance(identity, AwsKeys):
        return identity
    if isinstance(identity, InstanceRole):  # Not cached, because the instance's role can be replaced.
        require_metadata_service(config)
        return _fetch_instance_keys(config)
    return _fetched.setdefault((identity, config.home), RenewedCredential(partial(_fetch, identity, config))).get()


def require_instance_keys(config: AwsConfig) -> AwsKeys:
    """Return the keys of the instance's role for an API call, or raise AccessError. Stores wait for a role instead.

    botocore is not used, because it has no option that keeps requests to the metadata service away from HTTP_PROXY.
    """
    require_metadata_service(config)
    failure = "found no AWS credentials"
    hint = "attach an IAM role to the instance, or set AWS_PROFILE"
    if config.get_variable("AWS_EC2_METADATA_DISABLED").lower() == "true":
        raise AccessError(f"{failure}: AWS_EC2_METADATA_DISABLED is set", hint=hint)
    try:
        return _fetch_instance_keys(
            config, allows_v1=config.get_variable("AWS_EC2_METADATA_V1_DISABLED").lower() != "true"
        )
    except AgentError as error:
        raise AccessError(f"{failure}: {error}", hint=hint) from error


def require_metadata_service(config: AwsConfig) -> None:
    """Raise AccessError at once if a user's machine cannot have an instance role, instead of retrying until a timeout.

    System services are not checked, because they wait for the metadata service.
    """
    if not config.home:
        return
    import socket

    from agents.clouds.aws.metadata import select_metadata_endpoint

    if config.get_variable("AWS_EC2_METADATA_DISABLED").lower() != "true":
        endpoint = select_metadata_endpoint(config.environment)
        with suppress(OSError, ValueError):
            url = urlsplit(endpoint if "://" in endpoint else f"http://{endpoint}")
            port = url.port or (443 if url.scheme == "https" else 80)
            socket.create_connection((url.hostname, port), timeout=_METADATA_CONNECT_SECONDS).close()
            return
    raise make_login_error(
        f"found no AWS credentials in the environment, in profile {config.profile_name} or from an instance role",
        "set AWS_PROFILE, or log in with aws configure sso or aws login",
    )


def _fetch(identity: Role | CredentialProcess | ConsoleLogin, config: AwsConfig) -> tuple[AwsKeys, datetime | None]:
    if isinstance(identity, CredentialProcess):
        keys = _run_credential_process(identity, config)
    elif isinstance(identity, ConsoleLogin):
        keys = _read_login_cache(identity, config) or _renew_login(identity, config)
    else:
        from agents.clouds.aws.botocore_roles import fetch_role_keys

        keys = fetch_role_keys(identity, config, partial(resolve_keys, config=config))
    return keys, keys.expires


def _fetch_instance_keys(config: AwsConfig, *, allows_v1: bool = False) -> AwsKeys:
    from agents.clouds.aws.metadata import AwsMetadata

    metadata = AwsMetadata(config.environment, allows_v1=allows_v1)
    role = metadata.get("iam/security-credentials/")
    text = role and metadata.get(f"iam/security-credentials/{role.split()[0]}")
    with suppress(ValueError, KeyError, TypeError, AttributeError):
        document = _lowercase_keys(parse_json(text or "{}"))
        return _parse_keys(document | {"sessiontoken": document["token"]}, expiry_field="expiration")
    raise TransientError("this machine has no cloud identity yet", code="store-no-identity")


def _run_credential_process(process: CredentialProcess, config: AwsConfig) -> AwsKeys:
    """Run the command as kops does. botocore would use no shell, and would hide a prompt for a one-time code."""
    name = f"the credential_process of AWS profile {process.profile}"
    fix = "log in with that program, and try again"
    output = run_credential_program(
        ["/bin/sh", "-c", process.command],
        {**os.environ, **config.environment},
        name=name,
        fix=fix,
        is_interactive=True,
    )
    return _parse_process_output(output, name)


def _parse_process_output(output: str, program: str) -> AwsKeys:
    with suppress(ValueError, KeyError, TypeError, AttributeError):
        document = _lowercase_keys(parse_json(output))
        if document["version"] == 1:
            return _parse_keys(document, expiry_field="expiration")
    raise make_login_error(
        f"{program} printed no valid credentials", "expected JSON with Version 1, AccessKeyId and SecretAccessKey"
    )


def _read_login_cache(login: ConsoleLogin, config: AwsConfig) -> AwsKeys | None:
    """Return the keys that `aws login` has saved, or None if they are missing or due for renewal."""
    import hashlib  # Lazy import: it loads OpenSSL, which a node's store does not need.

    directory = config.get_variable("AWS_LOGIN_CACHE_DIRECTORY") or f"{config.home}/.aws/login/cache"
    path = Path(directory, f"{hashlib.sha256(login.session.encode()).hexdigest()}.json")
    try:
        keys = _parse_keys(_lowercase_keys(parse_json(read_user_file(path))["accessToken"]), expiry_field="expiresat")
    except OSError, ValueError, KeyError, TypeError, AttributeError:
        return None
    return keys if keys.expires is not None and keys.expires - datetime.now(UTC) > _LOGIN_RENEWAL else None


def _renew_login(login: ConsoleLogin, config: AwsConfig) -> AwsKeys:
    """Let the AWS CLI, which created the session, renew it. botocore can do that only with the large awscrt package."""
    name = "aws configure export-credentials"
    output = run_credential_program(
        [*name.split(), f"--profile={login.profile}", "--format=process"],
        {**os.environ, **config.environment},
        name=name,
        fix=f"to renew the AWS session, run: aws login --profile {shlex.quote(login.profile)}",
    )
    return _parse_process_output(output, name)


def _lowercase_keys(document: Mapping[str, Any]) -> dict[str, Any]:
    """Return a JSON object with lowercase keys, because Go ignores their case."""
    return {key.lower(): value for key, value in document.items()}


def _parse_keys(document: Mapping[str, Any], *, expiry_field: str) -> AwsKeys:
    access_key = document["accesskeyid"].strip()
    secret_key = document["secretaccesskey"].strip()
    if not access_key or not secret_key:
        raise ValueError("empty key")
    expiry = document.get(expiry_field)
    return AwsKeys(
        access_key=access_key,
        secret_key=secret_key,
        token=(document.get("sessiontoken") or "").strip(),
        expires=datetime.fromisoformat(expiry).astimezone(UTC) if expiry else None,
    )
