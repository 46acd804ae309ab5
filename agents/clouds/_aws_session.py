"""A botocore session that takes its settings from an `AwsConfig`. Importing this module imports botocore."""

from __future__ import annotations

import os
import ssl
from typing import Any

from botocore.config import Config
from botocore.httpsession import URLLib3Session
from botocore.session import Session

from agents.clouds.aws import ENDPOINT_VARIABLE
from agents.clouds.aws_config import ATTEMPTS, CONNECT_SECONDS, READ_SECONDS, AwsConfig
from agents.clouds.aws_identity import SsoRole
from agents.net.ca_bundle import find_system_ca_bundle
from agents.net.proxies import ProxySettings
from agents.net.tls import create_empty_context

#: The services whose name in the endpoint settings differs from botocore's.
_ENDPOINT_NAMES = {"autoscaling": "auto_scaling", "sso-oidc": "sso_oidc"}
#: The settings of a profile that botocore applies itself.
_PASSED_SETTINGS = ("use_fips_endpoint", "use_dualstack_endpoint")


class ConfiguredSession(Session):  # type: ignore[misc] # botocore has no type annotations
    """A session that reads no configuration file. A client that is given no keys uses the instance's role."""

    def __init__(self, config: AwsConfig, sso: SsoRole | None = None) -> None:
        profile = {key: config.profile[key] for key in _PASSED_SETTINGS if key in config.profile}
        self._settings: dict[str, object] = {"profiles": {"default": profile}}
        if sso is not None:
            profile["sso_session"] = sso.session
            self._settings["sso_sessions"] = {sso.session: {"sso_start_url": sso.start_url, "sso_region": sso.region}}
        self._aws_config = config
        unused = {"profile": None, "config_file": os.devnull, "credentials_file": os.devnull}
        super().__init__(session_vars={name: (None, None, value, None) for name, value in unused.items()})
        if endpoint := config.get_variable(ENDPOINT_VARIABLE):
            self.set_config_variable("ec2_metadata_service_endpoint", endpoint)
        resolver = self.get_component("credential_provider")
        provider = resolver.get_provider("iam-role")
        resolver.providers = [provider]
        # botocore has no option that keeps requests to the metadata service away from HTTP_PROXY.
        metadata_seconds = self.get_config_variable("metadata_service_timeout")
        provider._role_fetcher._session = URLLib3Session(timeout=metadata_seconds)  # noqa: SLF001

    @property
    def full_config(self) -> dict[str, object]:
        """The settings that botocore would otherwise read from ~/.aws."""
        return self._settings

    def create_client(self, service_name: str, **options: Any) -> Any:
        """Return a client with the configured endpoint, proxy and CA bundle, and with short timeouts."""
        limits = Config(
            connect_timeout=CONNECT_SECONDS,
            read_timeout=READ_SECONDS,
            retries={"total_max_attempts": ATTEMPTS, "mode": "standard"},
            proxies={},
        )
        config = limits.merge(options.pop("config", None) or Config())
        defaults = {
            "region_name": config.region_name or self._aws_config.region or "us-east-1",
            "endpoint_url": self._aws_config.find_endpoint(_ENDPOINT_NAMES.get(service_name, service_name)) or None,
            "verify": True,
        }
        given = {name: value for name, value in options.items() if value is not None}
        client = super().create_client(service_name, config=config, **defaults | given)
        # The proxy depends on the endpoint, which only a client resolves. botocore has no option for a TLS context.
        client._endpoint.http_session = HttpSession(  # noqa: SLF001
            self._aws_config, client.meta.endpoint_url, timeout=(config.connect_timeout, config.read_timeout)
        )
        return client


class HttpSession(URLLib3Session):  # type: ignore[misc] # botocore has no type annotations
    """botocore's HTTP client for one endpoint, with the configured proxy and the trust rules of `agents.net.tls`."""

    def __init__(self, config: AwsConfig, url: str, *, timeout: float | tuple[float, float]) -> None:
        proxy = ProxySettings.from_environment(config.environment).select_http_proxy(url)
        super().__init__(proxies={"http": proxy, "https": proxy} if proxy else None, timeout=timeout)
        self._aws_bundle = config.find_ca_bundle()

    def send(self, request: Any) -> Any:
        """Send a request. A new connection trusts the CAs that the machine has now."""
        if request.url.lower().startswith("https:"):
            self._verify = self._aws_bundle or find_system_ca_bundle()
        return super().send(request)

    def _get_ssl_context(self) -> ssl.SSLContext:
        return create_empty_context()
