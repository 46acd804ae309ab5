"""Run a kubeconfig's credential plugin, such as the one that `kops export kubeconfig --auth-plugin` configures.

The protocol is described at https://kubernetes.io/docs/reference/access-authn-authz/authentication/, under "client-go
credential plugins". The plugin inherits the operator's environment and terminal, because it may need cloud credentials
or an interactive login.
"""

from __future__ import annotations

import base64
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import replace
from datetime import datetime, timedelta

from agents.codec.documents import as_list, as_mapping, as_str, load_json, load_yaml
from agents.errors import AccessError, SpecError, none_on_error
from agents.kube._kubeconfig.merge import resolve_path
from agents.kube.access import KubeAccess
from agents.secret import Secret
from agents.values.timestamps import parse_timestamp

#: Long enough for a login in a browser.
_TIMEOUT = timedelta(minutes=5)
_UNATTENDED_TIMEOUT = timedelta(seconds=15)


def run_credential_plugin(
    access: KubeAccess, settings: Mapping[str, object], kubeconfig: str, *, is_unattended: bool = False
) -> KubeAccess:
    """Run the plugin that a user's `exec` setting names, and return `access` with the credentials that it prints.

    If `is_unattended`, the plugin gets no terminal and no time for a login.

    Raises:
        AccessError: If the plugin is not installed, fails, or returns no credentials.
        SpecError: If the settings or the plugin's output are invalid.
    """
    where = f"{kubeconfig}: exec"
    command = as_str(settings.get("command") or "", where=f"{where}: command")
    if "/" in command:
        command = resolve_path(command, kubeconfig)
    arguments = [as_str(word, where=f"{where}: args") for word in as_list(settings.get("args"), where=where)]
    variables = [as_mapping(entry, where=f"{where}: env") for entry in as_list(settings.get("env"), where=where)]
    has_terminal = not is_unattended and sys.stdin is not None and sys.stdin.isatty()
    is_interactive = has_terminal and settings.get("interactiveMode") != "Never"
    environment = {
        **os.environ,
        **{str(entry.get("name")): str(entry.get("value") or "") for entry in variables},
        "KUBERNETES_EXEC_INFO": _build_request(access, settings, is_interactive=is_interactive),
    }
    plugin = f"the credential plugin {command!r} of {kubeconfig}"
    if settings.get("interactiveMode") == "Always" and not is_interactive:
        raise AccessError(f"{plugin} needs a terminal, but standard input is not one", code="kube-access")
    try:
        result = subprocess.run(
            # As in kubectl, a PATH in the plugin's own variables does not affect the search.
            [shutil.which(command) or command, *arguments],
            stdin=None if is_interactive else subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL if is_unattended else None,
            env=environment,
            timeout=(_UNATTENDED_TIMEOUT if is_unattended else _TIMEOUT).total_seconds(),
            check=False,
        )
    except OSError as error:
        hint = str(settings.get("installHint") or "install the plugin, or choose another file with --kubeconfig")
        raise AccessError(f"cannot run {plugin}: {error.strerror}", code="kube-access", hint=hint) from error
    except subprocess.TimeoutExpired as error:
        raise AccessError(f"{plugin} timed out after {error.timeout:.0f}s", code="kube-access") from error
    if result.returncode:
        raise AccessError(f"{plugin} failed with exit code {result.returncode}", code="kube-access")
    return _add_response(access, result.stdout, plugin)


def _add_response(access: KubeAccess, output: bytes, plugin: str) -> KubeAccess:
    # Some plugins print YAML, which kubectl accepts. Errors must not quote the output, because it is secret.
    load = load_json if output.lstrip().startswith(b"{") else load_yaml
    response = none_on_error(SpecError, lambda: load(output, where=plugin))
    if not isinstance(response, dict) or not isinstance(status := response.get("status") or {}, dict):
        raise SpecError(f"the output of {plugin} is not an ExecCredential in JSON")
    token, certificate, key = (
        as_str(status.get(name) or "", where=f"{plugin}: {name}").encode()
        for name in ("token", "clientCertificateData", "clientKeyData")
    )
    if not token and not (certificate and key):
        raise AccessError(f"{plugin} returned neither a token nor a certificate and key", code="kube-access")
    expires = _parse_expiry(as_str(status.get("expirationTimestamp") or "", where=plugin), plugin)
    return replace(access, token=Secret(token.strip()), certificate=certificate, key=Secret(key), expires=expires)


def _parse_expiry(text: str, plugin: str) -> datetime | None:
    # Plugins in Go print the year 1 for a time that is not set.
    return parse_timestamp(text, where=plugin) if text and not text.startswith("0001-") else None


def _build_request(access: KubeAccess, settings: Mapping[str, object], *, is_interactive: bool) -> str:
    spec: dict[str, object] = {"interactive": is_interactive}
    if settings.get("provideClusterInfo"):
        cluster = {
            "server": access.server,
            "tls-server-name": access.server_name,
            "insecure-skip-tls-verify": access.is_insecure,
            "certificate-authority-data": base64.b64encode(access.authority).decode(),
            "proxy-url": access.proxy,
        }
        spec["cluster"] = {name: value for name, value in cluster.items() if value} | {"config": access.plugin_config}
    return json.dumps({"apiVersion": settings.get("apiVersion"), "kind": "ExecCredential", "spec": spec})
