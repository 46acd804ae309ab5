"""Build the command line and the files of a scratch kube-apiserver.

The data describes a live cluster, so the server must not act on it or reveal it:

- It listens on loopback, and accepts only the token that was generated for it. That token can only read.
- It runs no admission plugins, and so calls no admission webhooks.
- Its egress selector sends all connections to kubelets, pods, Services, aggregated APIs and conversion webhooks to a
  socket that does not exist. `kubectl logs`, `exec` and the proxy subresources therefore fail.
"""

from __future__ import annotations

import base64
import json
import secrets
from datetime import datetime, timedelta
from pathlib import Path

from agents.codec.documents import dump_yaml
from agents.kube.access import KubeAccess
from agents.pki.issue import CertificateRequest, CertificateUsage, create_self_signed_ca, issue_certificate
from agents.pki.keypair import Keypair, generate_ec_key
from agents.secret import Secret
from etcdmanager.object_history.apiserver.locate import ApiServerSetup
from etcdmanager.object_history.apiserver.static_pod import ENCRYPTION_FLAG, get_flag_name
from etcdmanager.stored.backups.restoring.scratch_etcd import SCRATCH_CLIENT_URL

LOOPBACK = "127.0.0.1"
_USER = "viewer"
#: kubectl shows this name in the error for a blocked connection.
_BLOCKED_SOCKET = "/dev/null/a-view-cannot-connect-to-the-live-cluster"
#: Flags that a setup may override.
_DEFAULT_FLAGS = (
    # The default of kops. Only the IP family affects how Services are read.
    "--service-cluster-ip-range=100.64.0.0/13",
    "--allow-privileged=true",
    # The watch cache would load every object into memory at startup.
    "--watch-cache=false",
    "--enable-priority-and-fairness=false",
    "--profiling=false",
)
#: Paths are relative to the directory that contains the files of `build_files` and etcd's socket.
_ISOLATION_FLAGS = (
    f"--etcd-servers={SCRATCH_CLIENT_URL}",
    "--etcd-compaction-interval=0",
    f"--bind-address={LOOPBACK}",
    f"--advertise-address={LOOPBACK}",
    "--cert-dir=.",
    "--tls-cert-file=server.crt",
    "--tls-private-key-file=server.key",
    "--anonymous-auth=false",
    "--token-auth-file=tokens.csv",
    # Unlike RBAC, ABAC grants nothing through the stored objects, and needs no objects of its own.
    "--authorization-mode=ABAC",
    "--authorization-policy-file=policy.jsonl",
    "--service-account-issuer=https://view.invalid",
    "--service-account-key-file=accounts.key",
    "--service-account-signing-key-file=accounts.key",
    # This flag replaces the default plugins. --disable-admission-plugins would need the plugin names of each version.
    "--admission-control=AlwaysAdmit",
    "--egress-selector-config-file=egress.json",
    "--endpoint-reconciler-type=none",
)
#: Prefixes of the flags that would connect the server to the live cluster, or conflict with the isolation flags.
_IGNORED_PREFIXES = (
    "--etcd-servers",
    "--etcd-ca",
    "--etcd-cert",
    "--etcd-key",
    "--secure-port",
    "--audit-",
    "--authentication-",
    "--authorization-",
    "--oidc-",
    "--client-ca-",
    "--requestheader-",
    "--enable-bootstrap-token-auth",
    "--service-account-",
    "--enable-admission-",
    "--disable-admission-",
    "--tracing-",
    "--peer-",
    ENCRYPTION_FLAG,
    *(get_flag_name(flag) for flag in _ISOLATION_FLAGS),
)


def build_command(setup: ApiServerSetup, *, port: int) -> list[str]:
    """Return the command line of a scratch kube-apiserver."""
    given = [flag for flag in setup.flags if not flag.startswith(_IGNORED_PREFIXES)]
    encryption = [f"{ENCRYPTION_FLAG}={setup.encryption_config}"] if setup.encryption_config else []
    return [str(setup.kube_apiserver), *_DEFAULT_FLAGS, *given, *encryption, *_ISOLATION_FLAGS, f"--secure-port={port}"]


def build_files(*, port: int, now: datetime, server_name: str = "") -> tuple[dict[Path, bytes], KubeAccess]:
    """Generate new credentials. Return the server's files by relative path, and the access for its only user.

    The certificate is valid for `server_name`, or else for the loopback address.
    """
    not_before = now - timedelta(hours=1)
    not_after = now + timedelta(days=365)
    ca_key = generate_ec_key()
    server_key = generate_ec_key()
    token = secrets.token_hex(32)
    ca = create_self_signed_ca("etcd-manager-view", key=ca_key, not_before=not_before, not_after=not_after)
    certificate = issue_certificate(
        CertificateRequest(
            common_name="view", alternate_names=(server_name or LOOPBACK,), usage=CertificateUsage.SERVER
        ),
        signer=Keypair(certificate_pem=ca, key=ca_key),
        key=server_key,
        not_before=not_before,
        not_after=not_after,
    )
    files = {
        Path("server.crt"): certificate,
        Path("server.key"): server_key.reveal(),
        Path("accounts.key"): generate_ec_key().reveal(),
        Path("tokens.csv"): f"{token},{_USER},{_USER}\n".encode(),
        Path("policy.jsonl"): _render_policy().encode(),
        Path("egress.json"): _render_egress_selector().encode(),
    }
    return files, KubeAccess(
        server=f"https://{LOOPBACK}:{port}", authority=ca, token=Secret(token), server_name=server_name
    )


def render_kubeconfig(access: KubeAccess, *, context: str) -> bytes:
    """Return a kubeconfig with one context for a scratch server."""
    cluster = {"server": access.server, "certificate-authority-data": base64.b64encode(access.authority).decode()}
    document = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": context, "cluster": cluster}],
        "users": [{"name": context, "user": {"token": access.token.reveal().decode()}}],
        "contexts": [{"name": context, "context": {"cluster": context, "user": context}}],
        "current-context": context,
    }
    return dump_yaml(document).encode()


def _render_policy() -> str:
    rules: list[dict[str, object]] = [
        {"readonly": True, "apiGroup": "*", "namespace": "*", "resource": "*", "nonResourcePath": "*"},
        # `kubectl auth can-i` and tools such as k9s create these reviews, which are not stored.
        {"apiGroup": "authorization.k8s.io", "resource": "selfsubjectaccessreviews"},
    ]
    header = {"apiVersion": "abac.authorization.kubernetes.io/v1beta1", "kind": "Policy"}
    return "".join(json.dumps({**header, "spec": {"user": _USER, **rule}}) + "\n" for rule in rules)


def _render_egress_selector() -> str:
    blocked = {"proxyProtocol": "HTTPConnect", "transport": {"uds": {"udsName": _BLOCKED_SOCKET}}}
    selections = [{"name": name, "connection": blocked} for name in ("cluster", "controlplane")]
    header = {"apiVersion": "apiserver.k8s.io/v1beta1", "kind": "EgressSelectorConfiguration"}
    return json.dumps({**header, "egressSelections": selections})
