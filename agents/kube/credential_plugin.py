"""Run a kubeconfig's credential plugin, such as the one that `kops export kubeconfig --auth-plugin` configures.

The protocol is described at https://kubernetes.io/docs/reference/access-authn-authz/authentication/, under "client-go
credential plugins". The plugin inherits the operator's environment and terminal, because it may need cloud credentials
or an interactive login.
"""

from __future__ import annotations

import base64
import json
import os
import posixpath
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import replace
from datetime import timedelta

from agents.codec.documents import as_list, as_mapping, as_str, load_json
from agents.errors import AccessError
from agents.kube.access import KubeAccess
from agents.secret import Secret

#: Long enough for a login in a browser.
_TIMEOUT = timedelta(minutes=5)


def run_credential_plugin(access: KubeAccess, settings: Mapping[str, object], kubeconfig: str) -> KubeAccess:
    """Run the plugin that a user's `exec` setting names, and return `access` with the credentials that it prints.

    Raises:
        AccessError: If the plugin is not installed, fails, or returns no credentials.
        SpecError: If the settings or the plugin's output are invalid.
    """
    where = f"{kubeconfig}: exec"
    command = as_str(settings.get("command") or "", where=f"{where}: command")
    if "/" in command:
        command = posixpath.join(posixpath.dirname(posixpath.abspath(kubeconfig)), command)
    arguments = [as_str(word, where=f"{where}: args") for word in as_list(settings.get("args"), where=where)]
    variables = [as_mapping(entry, where=f"{where}: env") for entry in as_list(settings.get("env"), where=where)]
    is_interactive = settings.get("interactiveMode") != "Never" and sys.stdin is not None and sys.stdin.isatty()
    environment = {
        **os.environ,
        **{str(entry.get("name")): str(entry.get("value", "")) for entry in variables},
        "KUBERNETES_EXEC_INFO": _build_request(access, settings, is_interactive=is_interactive),
    }
    plugin = f"the credential plugin {command!r} of {kubeconfig}"
    try:
        result = subprocess.run(
            [command, *arguments],
            stdin=None if is_interactive else subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            env=environment,
            timeout=_TIMEOUT.total_seconds(),
            check=False,
        )
    except OSError as error:
        hint = str(settings.get("installHint") or "install the plugin, or choose another file with --kubeconfig")
        raise AccessError(f"cannot run {plugin}: {error.strerror}", code="kube-access", hint=hint) from error
    except subprocess.TimeoutExpired as error:
        raise AccessError(f"{plugin} timed out after {error.timeout:.0f}s", code="kube-access") from error
    if result.returncode:
        raise AccessError(f"{plugin} failed with exit code {result.returncode}", code="kube-access")
    response = as_mapping(load_json(result.stdout, where=f"the output of {plugin}"), where=plugin)
    status = as_mapping(response.get("status"), where=plugin)
    token, certificate, key = (
        as_str(status.get(name) or "", where=f"{plugin}: {name}").encode()
        for name in ("token", "clientCertificateData", "clientKeyData")
    )
    if not token and not (certificate and key):
        raise AccessError(f"{plugin} returned neither a token nor a certificate and key", code="kube-access")
    return replace(access, token=Secret(token), certificate=certificate, key=Secret(key))


def _build_request(access: KubeAccess, settings: Mapping[str, object], *, is_interactive: bool) -> str:
    spec: dict[str, object] = {"interactive": is_interactive}
    if settings.get("provideClusterInfo"):
        spec["cluster"] = {
            "server": access.server,
            "tls-server-name": access.server_name,
            "certificate-authority-data": base64.b64encode(access.authority).decode(),
        }
    return json.dumps({"apiVersion": settings.get("apiVersion"), "kind": "ExecCredential", "spec": spec})
