"""Load an operator's credentials from their kubeconfigs, at the start of a command and whenever they expire."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from agents.errors import AgentError, VerificationError, none_on_error
from agents.host.local import LocalHost
from agents.host.os_errors import translate_os_errors
from agents.host.protocol import Host
from agents.host.user_files import read_user_file
from agents.kube._client.connection import parse_server_url
from agents.kube._kubeconfig.merge import Context, read_context
from agents.kube.access import KubeAccess, add_credentials, read_server
from agents.kube.credential_plugin import run_credential_plugin
from agents.net.proxies import ProxySettings
from agents.pki.validity import read_validity_period
from agents.values.timestamps import format_second

_EXPORT_COMMAND = "run `kops export kubeconfig --admin`"
#: The settings that take precedence over a credential plugin.
_STATIC_CREDENTIALS = ("client-certificate", "client-certificate-data", "token", "tokenFile", "username")


class Workstation(LocalHost):
    """The operator's machine, on which a kubeconfig or a file that it names may be a pipe."""

    def read(self, path: str) -> bytes:
        """Return a file's content."""
        with translate_os_errors("read", path):
            return read_user_file(Path(path))


class KubeconfigLogin:
    """The credential source for one context. Its server stays the same, whatever happens to the kubeconfigs."""

    def __init__(
        self,
        host: Host,
        paths: Sequence[str],
        context_name: str,
        environment: Mapping[str, str],
        *,
        is_unattended: bool = False,
    ) -> None:
        self._run_plugin = partial(run_credential_plugin, is_unattended=is_unattended)
        self._host = host
        self._paths = paths
        self._context = read_context(host, paths, context_name)
        self._server = read_server(host, self._context)
        url = parse_server_url(self._server).geturl()
        self._proxy = self._server.proxy or ProxySettings.from_environment(environment).select_proxy(url)

    @property
    def context_name(self) -> str:
        """The name of the context."""
        return self._context.name

    @property
    def cluster_name(self) -> str:
        """The name of the context's cluster in the kubeconfig."""
        return self._context.cluster.name

    def load(self) -> KubeAccess:
        """Return the access with the user's credentials, from their files or their plugin."""
        access = add_credentials(self._host, self._server, self._context.user, self._run_plugin)
        expiries = filter(None, (access.expires, _read_certificate_expiry(access)))
        return replace(access, proxy=self._proxy, expires=min(expiries, default=None))

    def reload(self) -> KubeAccess:
        """Like `load`, but with the user that the context has now, if it still has the same server and CA."""
        # kops may be writing the kubeconfig.
        with suppress(AgentError):
            context = read_context(self._host, self._paths, self._context.name)
            if self._has_same_server(context):
                self._context = context
        return self.load()

    def explain_rejection(self, access: KubeAccess) -> str:
        """Return the probable cause and the fix if the server does not accept `access`."""
        user = self._context.user
        owner = f"user {user.name!r} in {user.path}"
        if user.settings.get("exec") and not any(map(user.settings.get, _STATIC_CREDENTIALS)):
            return f"the server rejects what the credential plugin of {owner} returns; check the plugin's login"
        expired = _read_certificate_expiry(access)
        if expired and expired <= datetime.now(UTC):
            return f"the client certificate of {owner} expired at {format_second(expired)}; {_EXPORT_COMMAND}"
        if access.certificate or access.token or access.basic_auth:
            return f"the credentials of {owner} are invalid or have expired; renew them, or {_EXPORT_COMMAND}"
        return f"{owner} has no credentials; {_EXPORT_COMMAND}"

    def _has_same_server(self, context: Context) -> bool:
        old = self._server
        new = read_server(self._host, context)
        return (old.server, old.authority, old.is_insecure) == (new.server, new.authority, new.is_insecure)


def _read_certificate_expiry(access: KubeAccess) -> datetime | None:
    return none_on_error(VerificationError, lambda: read_validity_period(access.certificate)[1])
