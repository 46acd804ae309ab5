"""Read the API server address and client credentials from a kubeconfig, for use by `agents.kube.api`.

The supported settings are a server, its CA, and a client certificate or token, either inline or in a separate file.
Commands that an operator runs also support credential plugins. Proxies, passwords and impersonation are rejected with
an error that names the setting.
"""

from __future__ import annotations

import base64
import posixpath
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from agents.codec.documents import as_list, as_mapping, as_str, load_yaml
from agents.errors import SpecError
from agents.host.protocol import Host
from agents.secret import Secret

#: Unsupported kubeconfig settings. Ignoring them would change the server or the identity used, so they are rejected.
_UNSUPPORTED_SETTINGS = ("insecure-skip-tls-verify", "proxy-url", "auth-provider", "username", "as")


@dataclass(frozen=True, slots=True, kw_only=True)
class KubeAccess:
    """The address of a Kubernetes API server and the credentials for it."""

    #: The server URL, such as "https://127.0.0.1:6443". http:// is allowed only without credentials.
    server: str
    #: PEM bundle of the CAs that verify the server's certificate. If empty, the system's CAs are used.
    authority: bytes = b""
    #: The client certificate and its private key in PEM format, or empty if there is none.
    certificate: bytes = b""
    key: Secret = field(default_factory=lambda: Secret(b""))
    token: Secret = field(default_factory=lambda: Secret(b""))
    #: The name to verify in the server's certificate. If empty, the host in the URL is used.
    server_name: str = ""


#: A function that runs a credential plugin and returns the access with the plugin's credentials. Its arguments are the
#: access without credentials, the user's `exec` setting, and the path of the kubeconfig that has the setting.
PluginRunner = Callable[[KubeAccess, Mapping[str, object], str], KubeAccess]


def read_kubeconfig_access(host: Host, path: str) -> KubeAccess:
    """Return the server and credentials of the current context in the kubeconfig at `path`.

    Raises:
        NotFoundError: If the file does not exist.
        SpecError: If the kubeconfig is invalid or uses an unsupported setting.
    """
    return read_merged_access(host, [path])


def read_merged_access(
    host: Host, paths: Sequence[str], *, context_name: str = "", run_plugin: PluginRunner | None = None
) -> KubeAccess:
    """Return the server and credentials of a context, by default the current one, from several kubeconfigs.

    As in kubectl, the first file that defines a name or the current context wins. Credential plugins are rejected
    unless `run_plugin` is given.

    Raises:
        NotFoundError: If a file does not exist.
        SpecError: If a kubeconfig is invalid or uses an unsupported setting.
    """
    documents = {path: as_mapping(load_yaml(host.read(path), where=path), where=path) for path in paths}
    current = (_get_string_field(document, "current-context", path) for path, document in documents.items())
    context, path = _find_named_entry(documents, "context", context_name or next(filter(None, current), ""))
    cluster, cluster_path = _find_named_entry(documents, "cluster", _get_string_field(context, "cluster", path))
    user, user_path = _find_named_entry(documents, "user", _get_string_field(context, "user", path))
    unsupported = _UNSUPPORTED_SETTINGS if run_plugin else (*_UNSUPPORTED_SETTINGS, "exec")
    if refused := [name for name in unsupported if cluster.get(name) or user.get(name)]:
        raise SpecError(
            f"{path}: {', '.join(refused)} is not supported; use a CA certificate, and a client certificate or a token"
        )
    server = _get_string_field(cluster, "server", cluster_path)
    if not server:
        raise SpecError(f"{cluster_path}: the server URL is missing")
    access = KubeAccess(
        server=server,
        authority=_read_inline_or_file(host, cluster, "certificate-authority", cluster_path),
        server_name=_get_string_field(cluster, "tls-server-name", cluster_path),
    )
    token = Secret(_get_string_field(user, "token", user_path).strip()) or Secret(
        _read_referenced_file(host, user, "tokenFile", user_path).strip()
    )
    certificate = _read_inline_or_file(host, user, "client-certificate", user_path)
    # kubectl does not run the plugin either if the user also has static credentials.
    if run_plugin and user.get("exec") and not (token or certificate):
        return run_plugin(access, as_mapping(user["exec"], where=f"{user_path}: exec"), user_path)
    key = Secret(_read_inline_or_file(host, user, "client-key", user_path))
    return replace(access, certificate=certificate, key=key, token=token)


def _find_named_entry(
    documents: Mapping[str, Mapping[str, object]], kind: str, name: str
) -> tuple[dict[str, object], str]:
    """Return the first context, cluster or user with the given name, and the path of the file that defines it."""
    names = []
    for path, document in documents.items():
        for item in as_list(document.get(f"{kind}s"), where=f"{path}: {kind}s"):
            entry = as_mapping(item, where=path)
            if entry.get("name") == name:
                return as_mapping(entry.get(kind), where=f"{path}: {kind} {name}"), path
            names.append(str(entry.get("name")))
    where, found = ", ".join(documents), ", ".join(names) or "none"
    if kind == "context" and not name:
        raise SpecError(f"{where}: current-context is not set; available contexts: {found}")
    raise SpecError(f"{where}: expected a {kind} named {name!r}, found {found}")


def _get_string_field(fields: Mapping[str, object], name: str, where: str) -> str:
    return as_str(fields.get(name) or "", where=f"{where}: {name}")


def _read_inline_or_file(host: Host, fields: Mapping[str, object], name: str, where: str) -> bytes:
    """Return the decoded <name>-data field, or else the file that <name> refers to (the same order as kubectl)."""
    text = _get_string_field(fields, f"{name}-data", where)
    try:
        return base64.b64decode(text, validate=True) if text else _read_referenced_file(host, fields, name, where)
    except ValueError as error:
        raise SpecError(f"{where}: {name}-data is not valid base64: {error}") from error


def _read_referenced_file(host: Host, fields: Mapping[str, object], name: str, where: str) -> bytes:
    path = _get_string_field(fields, name, where)
    return host.read(posixpath.join(posixpath.dirname(where), path)) if path else b""
