"""Give obstore the credentials of an S3 store.

obstore fills every option that it is not given from the process's AWS variables. A credential provider is the only way
to prevent that, but it costs a call into Python, so the usual identities of nodes do without one.
"""

from __future__ import annotations

import os
from datetime import UTC, datetime, timedelta
from functools import partial

from agents.clouds.aws_config import AwsConfig
from agents.clouds.aws_credentials import require_metadata_service, resolve_keys
from agents.clouds.aws_identity import AwsIdentity, AwsKeys, ContainerRole, InstanceRole, WebIdentity
from agents.errors import AgentError
from agents.stores.s3_settings import KEY_PAIR_EXPECTATION, S3Settings
from agents.stores.settings import make_setting_error

#: obstore renews five minutes before expiry, so it fetches the keys of an instance's role every three minutes. That is
#: often enough, because EC2 replaces them at least five minutes before they expire.
_INSTANCE_KEYS_LIFETIME = timedelta(minutes=8)


def build_credential_options(settings: S3Settings) -> dict[str, object]:
    """Return obstore's options for the store's identity. A missing or expired login is reported here."""
    identity = settings.select_identity()
    config = settings.get_aws_config()
    if isinstance(identity, AwsKeys) and (identity.token or "AWS_SESSION_TOKEN" not in os.environ):
        token = {"session_token": identity.token} if identity.token else {}
        return {"access_key_id": identity.access_key, "secret_access_key": identity.secret_key, **token}
    if settings.missing_key_variable is None and _is_built_into_obstore(identity, config):
        require_metadata_service(config)
        return {}
    provider = partial(_provide_keys, identity, config)
    try:
        provider()
    except AgentError as error:
        if settings.missing_key_variable is None or not isinstance(identity, InstanceRole):
            raise
        raise make_setting_error(
            settings.missing_key_variable, "is not set, and no instance role is available", KEY_PAIR_EXPECTATION
        ) from error
    return {"credential_provider": provider}


def _is_built_into_obstore(identity: AwsIdentity, config: AwsConfig) -> bool:
    """Return whether obstore finds the identity itself. For a system service, this avoids the import of botocore."""
    match identity:
        case InstanceRole():
            # obstore would take an empty variable for a key.
            return os.environ.get("AWS_ACCESS_KEY_ID") != "" and os.environ.get("AWS_SECRET_ACCESS_KEY") != ""
        case WebIdentity():
            return not config.home and os.environ.get("AWS_WEB_IDENTITY_TOKEN_FILE") == identity.token_file
        case ContainerRole():
            return not config.home and os.environ.get("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") == identity.token_file
        case _:
            return False


def _provide_keys(identity: AwsIdentity, config: AwsConfig) -> dict[str, object]:
    keys = resolve_keys(identity, config)
    return {
        "access_key_id": keys.access_key,
        "secret_access_key": keys.secret_key,
        "token": keys.token or None,
        "expires_at": datetime.now(UTC) + _INSTANCE_KEYS_LIFETIME
        if isinstance(identity, InstanceRole)
        else keys.expires,
    }
