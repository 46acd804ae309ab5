"""Read the AWS variables and the files in ~/.aws as kops does.

botocore's own parser is not used, for two reasons. Nodes must not pay for its import. It also rejects or misreads files
that kops accepts, such as those with a repeated section, a comment after a value, or a quoted value.

Source: aws-sdk-go-v2, config/env_config.go, config/shared_config.go and config/internal/ini.
"""

from __future__ import annotations

import logging
import os
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

from agents.errors import AccessError, SpecError, TransientError
from agents.host.user_files import read_user_file

log = logging.getLogger(__name__)

#: The error code for an invalid variable or profile. Stores use the same code for their other settings.
INVALID_SETTING = "store-invalid-setting"
#: Connection timeout. botocore's defaults (60 seconds, five attempts) could block a node for six minutes without any
#: log output.
CONNECT_SECONDS = 5
READ_SECONDS = 15
ATTEMPTS = 2

_REGION = re.compile(r"[a-z]{2,4}(-[a-z]+)+-\d+")
_OVERLOAD_STATUSES = frozenset({429, 500, 502, 503, 504})
_KEY_PAIR = ("aws_access_key_id", "aws_secret_access_key")
#: The settings with which a profile provides credentials without a person who logs in.
_UNATTENDED_SETTINGS = frozenset({"aws_access_key_id", "credential_process", "role_arn"})
#: The variables that give a system service credentials.
_IDENTITY_VARIABLES = (
    "AWS_ACCESS_KEY_ID",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class AwsConfig:
    """The AWS settings of a process. They include secrets."""

    environment: Mapping[str, str] = field(repr=False)
    #: The sections of both files, by names such as "profile default" and "sso-session work". A nested setting has a
    #: dotted key, such as "s3.endpoint_url".
    sections: Mapping[str, Mapping[str, str]] = field(repr=False)
    #: The user's home directory, or "" for a system service that does not use ~/.aws.
    home: str = ""

    @property
    def profile_name(self) -> str:
        """The name of the selected profile, which may not exist."""
        return self.get_variable("AWS_PROFILE", "AWS_DEFAULT_PROFILE") or "default"

    @property
    def profile(self) -> Mapping[str, str]:
        """The settings of the selected profile."""
        return self.sections.get(f"profile {self.profile_name}", {})

    @property
    def region(self) -> str:
        """The user's default region, or "" if no valid one is set."""
        region = (self.get_variable("AWS_REGION", "AWS_DEFAULT_REGION") or self.profile.get("region", "")).lower()
        return region if _REGION.fullmatch(region) else ""

    def get_variable(self, *names: str) -> str:
        """Return the first of the variables that has a value, or ""."""
        return next(filter(None, (self.environment.get(name, "").strip() for name in names)), "")

    def find_endpoint(self, service: str) -> str:
        """Return the URL that overrides the endpoint of a service, such as "sso_oidc", or "" if there is none."""
        ignored = self.get_variable("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS") or self.profile.get(
            "ignore_configured_endpoint_urls", ""
        )
        if ignored.lower() == "true":
            return ""
        services = self.sections.get(f"services {self.profile.get('services', '')}", {})
        return (
            self.get_variable(f"AWS_ENDPOINT_URL_{service.upper()}", "AWS_ENDPOINT_URL")
            or services.get(f"{service}.endpoint_url")
            or self.profile.get("endpoint_url", "")
        )

    def find_ca_bundle(self) -> str:
        """Return the path of a file with the valid CAs of the bundle for AWS, or "" to use the system's.

        Raises:
            SpecError: If the bundle is unreadable or has no valid certificate.
        """
        if not (path := self.get_variable("AWS_CA_BUNDLE") or self.profile.get("ca_bundle", "")):
            return ""
        from agents.net.tls import copy_valid_certificates

        bundle = f"{path}, which AWS_CA_BUNDLE or the AWS profile's ca_bundle names"
        try:
            content = read_user_file(Path(path).expanduser())
        except (OSError, RuntimeError) as error:
            raise SpecError(
                f"cannot read {bundle}: {getattr(error, 'strerror', error)}", code=INVALID_SETTING
            ) from error
        if not (copy := copy_valid_certificates(content)):
            raise SpecError(f"found no valid PEM certificate in {bundle}", code=INVALID_SETTING)
        return copy


def load_aws_config(environment: Mapping[str, str]) -> AwsConfig:
    """Read the configuration that `environment` selects. As in kops, an unreadable file counts as empty.

    systemd starts the agents without HOME. They then use ~/.aws only if a variable names a profile or the machine has
    no other credentials, so that files that someone left in /root/.aws cannot replace the instance's role.
    """
    if home := environment.get("HOME"):
        return _read_config(environment, home)
    home = os.path.expanduser("~")  # noqa: PTH111 - Path.home raises an error for a user without a home directory
    if environment.get("AWS_PROFILE") or environment.get("AWS_DEFAULT_PROFILE"):
        return _read_config(environment, home)
    config = _read_config(environment, "")
    # If the process has HOME, the caller left it out on purpose.
    if os.environ.get("HOME") or config.get_variable(*_IDENTITY_VARIABLES) or _has_credentials(config):
        return config
    fallback = _read_config(environment, home)
    if not (_has_credentials(fallback) and _lacks_instance_role(config)):
        return config
    _log_fallback(home)
    return fallback


def _has_credentials(config: AwsConfig) -> bool:
    return not _UNATTENDED_SETTINGS.isdisjoint(config.profile)


def _lacks_instance_role(config: AwsConfig) -> bool:
    """Return whether the machine definitely has no role. If that is unknown, the caller waits for the role."""
    if config.get_variable("AWS_EC2_METADATA_DISABLED").lower() == "true":
        return True
    try:
        return not _fetch_role_name(config.get_variable("AWS_EC2_METADATA_SERVICE_ENDPOINT"))
    except TransientError:
        return False


@cache
def _fetch_role_name(endpoint: str) -> str | None:
    """Return the name of the instance's role, or None if there is none. Only such a definite result is cached.

    Raises:
        TransientError: If the metadata service is overloaded, or fails on an EC2 instance.
    """
    from agents.clouds.aws.metadata import ENDPOINT_VARIABLE, AwsMetadata, is_ec2_instance
    from agents.net.http import StatusError

    url = endpoint if "://" in endpoint or not endpoint else f"http://{endpoint}"
    try:
        return AwsMetadata({ENDPOINT_VARIABLE: url}).get("iam/security-credentials/")
    except AccessError:  # EC2 returns HTTP 403 if the metadata service is turned off.
        return None
    except TransientError as error:
        status = error.__cause__.code if isinstance(error.__cause__, StatusError) else 0
        if status in _OVERLOAD_STATUSES or is_ec2_instance():
            raise
        return None


@cache
def _log_fallback(home: str) -> None:
    """Log the fallback once per process."""
    log.warning("this machine has no instance role; using the AWS credentials in %s/.aws", home)


def _read_config(environment: Mapping[str, str], home: str) -> AwsConfig:
    config, credentials = (
        _parse_ini(_read_text(environment.get(variable) or (home and f"{home}/.aws/{name}")))
        for variable, name in (("AWS_CONFIG_FILE", "config"), ("AWS_SHARED_CREDENTIALS_FILE", "credentials"))
    )
    sections = {"profile default": config.pop("default"), **config} if "default" in config else config
    for name, settings in credentials.items():
        # Half of a key pair is never combined with the other half from the config file.
        ignored = () if all(key in settings for key in _KEY_PAIR) else (*_KEY_PAIR, "aws_session_token")
        sections.setdefault(f"profile {name}", {}).update({key: settings[key] for key in settings.keys() - ignored})
    return AwsConfig(environment=environment, sections=sections, home=home)


def _read_text(path: str) -> str:
    try:
        return read_user_file(Path(path).expanduser()).decode("utf-8-sig", errors="replace") if path else ""
    except OSError, RuntimeError:
        return ""


def _parse_ini(text: str) -> dict[str, dict[str, str]]:
    """Return the sections of a file. Later values replace earlier ones, and lines without a meaning are skipped."""
    sections: dict[str, dict[str, str]] = {}
    section: dict[str, str] = {}
    parent = ""
    for line in text.splitlines():
        if header := re.fullmatch(r"\s*\[([^#;]*)\]\s*([#;].*)?", line):
            section = sections.setdefault(" ".join(header[1].split()), {})
            parent = ""
        elif setting := re.fullmatch(r"(\s*)([^\s#;=:][^=:]*)[=:](.*?)([ \t][#;].*)?", line):
            key = setting[2].strip().lower()
            value = re.sub(r"""^(["'])(.*)\1$""", r"\2", setting[3].strip())
            if setting[1] and parent:
                section[f"{parent}.{key}"] = value
            else:
                section[key] = value
                parent = "" if value else key
    return sections
