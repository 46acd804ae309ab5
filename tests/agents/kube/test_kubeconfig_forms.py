"""Each form of kubeconfig reaches the same server as the same identity as with kubectl, or fails as kubectl does.

Both clients are checked against one table. The real kubectl is KUBECTL, or the one next to KUBE_APISERVER. The forms
follow client-go's tools/clientcmd, transport and plugin/pkg/client/auth.
"""

from __future__ import annotations

import base64
import json
import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ed25519
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, PrivateFormat

from agents.codec.documents import dump_yaml
from agents.errors import AgentError
from agents.pki.keypair import load_private_key
from tests.fakes.issued_certificates import get_test_ca
from tests.fakes.login_servers import ApiHandler, HttpProxyHandler, Login, SocksProxyHandler, serve
from tests.fakes.workstation import (
    ADMIN,
    CA,
    OTHER_CA,
    PROXY_VARIABLES,
    SERVER_NAMES,
    SERVING,
    Issued,
    build_kubeconfig,
    build_server_context,
    encode,
    issue,
    open_api,
    write_file,
)
from tests.support.kube_api_server import require_program

pytestmark = pytest.mark.extended

V1, V1BETA1 = (f"client.authentication.k8s.io/{version}" for version in ("v1", "v1beta1"))
CA_DATA = "certificate-authority-data"
INTERMEDIATE = issue("intermediate", CA, is_ca=True)
BEHIND_INTERMEDIATE = issue("kubernetes-master", INTERMEDIATE, names=SERVER_NAMES), INTERMEDIATE
#: A name that only the proxies can resolve, and an address of this machine that does not count as loopback.
PRIVATE = "https://api.demo.test"
NOT_LOOPBACK = "https://0.0.0.0:$PORT"
TOKEN = {"authorization": "Bearer s3cret"}
CERTIFICATE = {"certificate": "admin"}
TUNNEL = TOKEN | {"proxy": "CONNECT api.demo.test:443", "host": "api.demo.test", "sni": "api.demo.test"}
SOCKS = TUNNEL | {"proxy": "SOCKS api.demo.test:443"}
UNPROXIED = TOKEN | {"host": "0.0.0.0:$PORT"}


@dataclass(frozen=True)
class Form:
    """A workstation's setup. $PORT, $PROXY (HOST:PORT) and $HOME are replaced in all texts."""

    #: What the servers see, apart from the default path and host, or a pattern for our error if both clients fail.
    expected: Login | str
    cluster: dict = field(default_factory=dict)
    user: dict | None = field(default_factory=lambda: {"token": "s3cret"})
    #: Files relative to ~/.kube. A function receives the kubeconfig that `cluster` and `user` describe.
    files: dict[str, bytes | str | dict | Callable[[dict], bytes | str | dict]] = field(default_factory=dict)
    environment: dict[str, str] = field(default_factory=dict)
    context: str | None = None
    #: The server's certificate chain. If empty, the server does not use TLS.
    serving: tuple[Issued, ...] = (SERVING,)
    address: str = "127.0.0.1"
    proxy: str = "http"
    proxy_password: str = ""
    #: True if kubectl rejects the form although its meaning is clear, and we accept it.
    is_tolerated: bool = False


def pair(certificate: bytes, key: bytes) -> dict[str, str]:
    return {"client-certificate-data": encode(certificate), "client-key-data": encode(key)}


def script(status: dict, version: str = V1BETA1) -> str:
    response = {"apiVersion": version, "kind": "ExecCredential", "status": status}
    return f"#!/bin/sh\ncat <<END\n{json.dumps(response)}\nEND\n"


def plugin(expected: Login | str, text: str = "", user: dict | None = None, cluster=None, **settings) -> Form:
    return Form(
        expected,
        cluster or {},
        {"exec": {"apiVersion": V1BETA1, "command": "./bin/kops", **settings}, **(user or {})},
        {"bin/kops": text or script({"token": "s3cret"})},
        {"PATH": f"$HOME/.kube/bin:{os.defpath}"},
    )


def expect_request(pattern: str) -> str:
    """Return a plugin that fails unless its request contains `pattern`, apart from spaces."""
    check = f"""echo "$KUBERNETES_EXEC_INFO" | tr -d ' ' | grep -qF '{pattern}' || exit 1\n"""
    return script({"token": "s3cret"}).replace("cat", check + "cat", 1)


def jwt(expires: int) -> str:
    return f"e30.{base64.urlsafe_b64encode(json.dumps({'exp': expires}).encode()).decode().rstrip('=')}.s3cret"


def oidc(token: str) -> dict:
    config = {"idp-issuer-url": "https://127.0.0.1:$PORT", "client-id": "kubectl", "id-token": token}
    return {"auth-provider": {"name": "oidc", "config": config}}


def saved(convert: Callable[[dict], bytes | str | dict], expected: Login | str = TOKEN, **options) -> Form:
    return Form(expected, files={"config": convert}, **options)


def merged(expected: Login | str, listed: str, context: str | None = None, **files) -> Form:
    paths = ":".join(name and f"$HOME/.kube/{name}" for name in listed.split(":"))
    return Form(expected, files=files, environment={"KUBECONFIG": paths}, context=context)


def other_user(name: str = "demo") -> dict:
    return build_kubeconfig({"server": "https://127.0.0.1:$PORT"}, {"token": "other"}, name)


def proxied(expected: Login | str, url: str, server: str = PRIVATE, **options) -> Form:
    return Form(expected, {"server": server, "proxy-url": url}, **options)


def with_variables(expected: Login, server: str, proxy: str = "http", **variables: str) -> Form:
    return Form(expected, {"server": server}, environment=variables, proxy=proxy)


RSA = issue("admin", CA, key=load_private_key(get_test_ca().key))
ED25519 = ed25519.Ed25519PrivateKey.generate()
CHAINED = issue("admin", INTERMEDIATE)
EC_PARAMETERS = b"-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n"
CORRUPT = b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
PLUGIN_PAIR = {"clientCertificateData": ADMIN.pem.decode(), "clientKeyData": ADMIN.key().decode()}
BASIC = {"authorization": f"Basic {encode('admin:s3cret é:@'.encode())}"}
OTHER = {"authorization": "Bearer other"}

FORMS = {
    # Servers
    "token": Form(TOKEN),
    "server-with-slash": Form(TOKEN, {"server": "https://127.0.0.1:$PORT/"}),
    "server-with-prefix": Form(TOKEN | {"path": "/k8s/c-1/version"}, {"server": "https://127.0.0.1:$PORT/k8s/c-1/"}),
    "server-with-query": Form(TOKEN | {"path": "/k8s/version"}, {"server": "https://127.0.0.1:$PORT/k8s?a=b#c"}),
    "server-in-upper-case": Form(TOKEN, {"server": "HTTPS://127.0.0.1:$PORT"}),
    "server-with-password": Form(BASIC, {"server": "https://admin:s3cret%20%C3%A9%3A%40@127.0.0.1:$PORT"}),
    "server-ipv6": Form(TOKEN | {"host": "[::1]:$PORT"}, {"server": "https://[::1]:$PORT"}, address="::1"),
    "server-without-scheme": Form({}, {"server": "127.0.0.1:$PORT"}, serving=()),
    "server-without-scheme-is-not-tls": Form("no response", {"server": "127.0.0.1:$PORT"}),
    "server-without-tls-gets-no-token": Form({}, {"server": "http://127.0.0.1:$PORT"}, serving=()),
    "server-without-tls-or-user": saved(
        lambda config: config | {"users": None, "contexts": [{"name": "demo", "context": {"cluster": "demo"}}]},
        {},
        cluster={"server": "http://127.0.0.1:$PORT"},
        serving=(),
    ),
    "server-with-invalid-port": Form("invalid API server URL", {"server": "https://127.0.0.1:port"}),
    "server-with-space": Form("invalid API server URL", {"server": "https://127.0.0.1:$PORT "}),
    # Verification of the server
    "insecure": Form(TOKEN, {CA_DATA: None, "insecure-skip-tls-verify": True}),
    "insecure-with-certificate": Form(CERTIFICATE, {CA_DATA: None, "insecure-skip-tls-verify": True}, ADMIN.as_user()),
    "insecure-false": Form("cannot verify", {CA_DATA: None, "insecure-skip-tls-verify": False}),
    "insecure-as-text": Form("true or false", {CA_DATA: None, "insecure-skip-tls-verify": "false"}),
    "insecure-with-ca": Form("both set", {"insecure-skip-tls-verify": True}),
    "server-name": Form(TOKEN | {"sni": "api.internal.demo.test"}, {"tls-server-name": "api.internal.demo.test"}),
    "server-name-with-dot": Form(TOKEN | {"sni": "api.demo.test"}, {"tls-server-name": "api.demo.test."}),
    "server-name-wrong": Form("cannot verify", {"tls-server-name": "other.test"}),
    "server-name-only-in-subject": Form("cannot verify", {"tls-server-name": "a.test"}, serving=(issue("a.test", CA),)),
    "ca-file": Form(TOKEN, {CA_DATA: None, "certificate-authority": "x/../../ca"}, files={"../ca": CA.pem}),
    "ca-file-missing": Form("ca.crt", {CA_DATA: None, "certificate-authority": "ca.crt"}),
    "ca-of-system": Form(TOKEN, {CA_DATA: None}, files={"ca": CA.pem}, environment={"SSL_CERT_FILE": "$HOME/.kube/ca"}),
    "ca-bundle": Form(TOKEN, {CA_DATA: encode(OTHER_CA.pem + "# émis\n".encode() + CORRUPT + CA.pem + CA.pem)}),
    "ca-with-crlf": Form(TOKEN, {CA_DATA: encode(CA.pem.replace(b"\n", b"\r\n"))}),
    "ca-wrapped": Form(TOKEN, {CA_DATA: base64.encodebytes(CA.pem).decode()}),
    "ca-wrong": Form("cannot verify", {CA_DATA: encode(OTHER_CA.pem)}),
    "ca-invalid": Form("no valid PEM", {CA_DATA: encode(b"text")}),
    "ca-behind-intermediate": Form(TOKEN, serving=BEHIND_INTERMEDIATE),
    "ca-is-intermediate": Form(TOKEN, {CA_DATA: encode(INTERMEDIATE.pem)}, serving=BEHIND_INTERMEDIATE),
    "ca-is-server-certificate": Form(TOKEN, {CA_DATA: encode(SERVING.pem)}),
    "ca-data-and-file": Form(TOKEN, {"certificate-authority": "ca"}, files={"ca": OTHER_CA.pem}, is_tolerated=True),
    # Client certificates
    "key-ec": Form(CERTIFICATE, user=ADMIN.as_user()),
    "key-ec-with-parameters": Form(CERTIFICATE, user=pair(ADMIN.pem, EC_PARAMETERS + ADMIN.key())),
    "key-pkcs1": Form(CERTIFICATE, user=RSA.as_user()),
    "key-pkcs8": Form(CERTIFICATE, user=pair(RSA.pem, RSA.key(PrivateFormat.PKCS8))),
    "key-ed25519": Form(
        CERTIFICATE, user=pair((ed := issue("admin", CA, key=ED25519)).pem, ed.key(PrivateFormat.PKCS8))
    ),
    "key-encrypted": Form("unencrypted", user=pair(RSA.pem, RSA.key(encryption=BestAvailableEncryption(b"x")))),
    "key-wrong": Form("cannot load the client", user=pair(ADMIN.pem, SERVING.key())),
    "key-missing": Form("cannot load the client", user={"client-certificate-data": encode(ADMIN.pem)}),
    "key-without-certificate": Form(TOKEN, user={"client-key": "missing", "token": "s3cret"}),
    "certificate-chain": Form(CERTIFICATE, user=pair(CHAINED.pem + INTERMEDIATE.pem, CHAINED.key())),
    "certificate-and-key-in-one-file": Form(
        CERTIFICATE, user={"client-certificate": "a", "client-key": "$HOME/.kube/a"}, files={"a": RSA.key() + RSA.pem}
    ),
    "certificate-and-token": Form(CERTIFICATE | TOKEN, user=ADMIN.as_user() | {"token": "s3cret"}),
    # Tokens and passwords
    "token-file": Form(TOKEN, user={"tokenFile": "token"}, files={"token": "s3cret\n"}),
    "token-file-wins": Form(TOKEN, user={"tokenFile": "token", "token": "old"}, files={"token": "s3cret"}),
    "token-file-missing": Form("token", user={"tokenFile": "token"}),
    "token-file-missing-with-token": Form(TOKEN, user={"tokenFile": "token", "token": "s3cret"}),
    "token-with-line-break": Form("line break", user={"token": "s3cret\nX-Other: 1"}),
    "password": Form(BASIC, user={"username": "admin", "password": "s3cret é:@"}),
    "password-and-certificate": Form(
        BASIC | CERTIFICATE, user=ADMIN.as_user() | {"username": "admin", "password": "s3cret é:@"}
    ),
    "password-and-token": Form("both token and", user={"username": "admin", "password": "x", "token": "s3cret"}),
    "oidc": Form({"authorization": f"Bearer {jwt(2**32)}"}, user=oidc(jwt(2**32))),
    "oidc-expired": Form("log in again", user=oidc(jwt(1))),
    "removed-provider": Form("gcp was removed", user={"auth-provider": {"name": "gcp"}}),
    # Impersonation
    "as": Form(TOKEN | {"impersonate-user": "Zoë"}, user={"token": "s3cret", "as": "Zoë"}),
    "as-everything": Form(
        CERTIFICATE
        | {"impersonate-user": "a", "impersonate-uid": "1", "impersonate-group": "b,c|d"}
        | {"impersonate-extra-x.io%2fy": "e|f"},
        user=ADMIN.as_user()
        | {"as": "a", "as-uid": "1", "as-groups": ["b,c", "d"], "as-user-extra": {"x.io/y": ["e", "f"]}},
    ),
    "as-groups-without-user": Form("require a user", user={"token": "s3cret", "as-groups": ["a"]}),
    # Credential plugins
    "exec-v1beta1": plugin(TOKEN, args=None, env=None),
    "exec-v1": plugin(TOKEN, script({"token": "s3cret"}, V1), apiVersion=V1, interactiveMode="IfAvailable"),
    "exec-v1alpha1": Form(**vars(plugin(TOKEN, apiVersion=V1 + "alpha1")) | {"is_tolerated": True}),
    "exec-arguments": plugin(
        TOKEN, script({"token": "$2$B"}), args=["a b", "s3"], env=[{"name": "B", "value": "cret"}]
    ),
    "exec-own-path": plugin(TOKEN, command="kops", env=[{"name": "PATH", "value": os.defpath}]),
    "exec-of-kops": plugin(
        CERTIFICATE,
        script(PLUGIN_PAIR | {"expirationTimestamp": "2100-01-01T10:00:00.123456789+01:00"}),
        command="kops",
        args=["helpers", "kubectl-auth", "--cluster=demo", "--state=s3://state"],
    ),
    "exec-certificate-and-token": plugin(CERTIFICATE | TOKEN, script(PLUGIN_PAIR | {"token": "s3cret"})),
    "exec-zero-expiry": plugin(TOKEN, script({"token": "s3cret", "expirationTimestamp": "0001-01-01T00:00:00Z"})),
    "exec-past-expiry": plugin(TOKEN, script({"token": "s3cret", "expirationTimestamp": "2001-01-01T00:00:00Z"})),
    "exec-prints-yaml": plugin(
        TOKEN, f"#!/bin/sh\necho 'apiVersion: {V1BETA1}\nkind: ExecCredential\nstatus: {{token: s3cret}}'"
    ),
    "exec-prints-only-token": plugin("not an ExecCredential", "#!/bin/sh\necho s3cret"),
    "exec-cluster-info": plugin(TOKEN, expect_request('"server":"https://127.0.0.1:$PORT"'), provideClusterInfo=True),
    "exec-cluster-extension": plugin(
        TOKEN,
        expect_request('"config":{"audience":"a"}'),
        cluster={"extensions": [{"name": "client.authentication.k8s.io/exec", "extension": {"audience": "a"}}]},
        provideClusterInfo=True,
    ),
    "exec-without-cluster-info": plugin(TOKEN, expect_request('"spec":{"interactive":false}')),
    "exec-needs-terminal": plugin("needs a terminal", interactiveMode="Always"),
    "exec-loses-to-token": plugin(OTHER, user={"token": "other"}),
    "exec-loses-to-certificate": plugin(CERTIFICATE, user=ADMIN.as_user()),
    "exec-with-as": plugin(TOKEN | {"impersonate-user": "a"}, user={"as": "a"}),
    "exec-fails": plugin("exit code 3", "#!/bin/sh\nexit 3"),
    "exec-missing": plugin("cannot run", command="not-installed"),
    # Proxies
    "proxy-http": proxied(TUNNEL, "http://$PROXY"),
    "proxy-https": proxied(TUNNEL, "https://$PROXY", proxy="https"),
    "proxy-socks5": proxied(SOCKS, "socks5://$PROXY", proxy="socks5"),
    "proxy-socks5-to-ipv6": proxied(
        TOKEN | {"proxy": "SOCKS ::1:443", "host": "[::1]"}, "socks5://$PROXY", "https://[::1]", proxy="socks5"
    ),
    "proxy-to-ipv6": proxied(TOKEN | {"proxy": "CONNECT [::1]:443", "host": "[::1]"}, "http://$PROXY", "https://[::1]"),
    "proxy-to-loopback": proxied(
        TOKEN | {"proxy": "CONNECT 127.0.0.1:$PORT"}, "http://$PROXY", "https://127.0.0.1:$PORT"
    ),
    "proxy-without-tls": proxied(
        {"proxy": "GET api.demo.test", "host": "api.demo.test"}, "http://$PROXY", "http://api.demo.test", serving=()
    ),
    "proxy-password": proxied(TUNNEL, "http://a%40b:s3cret%2F@$PROXY", proxy_password="a@b:s3cret/"),
    "proxy-password-wrong": proxied("through the proxy.*407", "http://a:s3cret@$PROXY", proxy_password="a:b"),
    "proxy-socks5-password": proxied(SOCKS, "socks5://a:s3cret%2F@$PROXY", proxy="socks5", proxy_password="a:s3cret/"),
    "proxy-socks5-password-wrong": proxied(
        "rejected", "socks5://a:s3cret@$PROXY", proxy="socks5", proxy_password="a:b"
    ),
    "proxy-socks5-password-missing": proxied("requires auth", "socks5://$PROXY", proxy="socks5", proxy_password="a:b"),
    "proxy-invalid": proxied("invalid proxy", "ftp://a:s3cret@$PROXY"),
    "proxy-wins-over-variables": proxied(
        TUNNEL, "http://$PROXY", environment={"NO_PROXY": "*", "HTTPS_PROXY": "http://127.0.0.1:$PORT"}
    ),
    "variable": with_variables(TUNNEL, PRIVATE, HTTPS_PROXY="http://$PROXY"),
    "variable-in-lower-case-without-scheme": with_variables(TUNNEL, PRIVATE, https_proxy="$PROXY"),
    "variable-socks5": with_variables(SOCKS, PRIVATE, "socks5", HTTPS_PROXY="socks5://$PROXY"),
    "variable-socks5h": with_variables(SOCKS, PRIVATE, "socks5", HTTPS_PROXY="socks5h://$PROXY"),
    "variable-skips-loopback": with_variables(TOKEN, "https://127.0.0.1:$PORT", HTTPS_PROXY="$PROXY"),
    "variable-for-other-scheme": with_variables(UNPROXIED, NOT_LOOPBACK, HTTP_PROXY="$PROXY", ALL_PROXY="$PROXY"),
    "no-proxy-cidr": with_variables(UNPROXIED, NOT_LOOPBACK, HTTPS_PROXY="$PROXY", NO_PROXY="a.test, 0.0.0.0/8"),
    "no-proxy-star": with_variables(UNPROXIED, NOT_LOOPBACK, HTTPS_PROXY="$PROXY", no_proxy="*"),
    "no-proxy-other": with_variables(
        UNPROXIED | {"proxy": "CONNECT 0.0.0.0:$PORT"},
        NOT_LOOPBACK,
        HTTPS_PROXY="$PROXY",
        NO_PROXY="10.0.0.0/8,0.0.0.0:1",
    ),
    # File formats
    "json-with-tabs": saved(lambda config: json.dumps(config, indent="\t")),
    "yaml-bom-crlf": saved(lambda config: dump_yaml(config).replace("\n", "\r\n").encode("utf-8-sig")),
    "yaml-utf16": saved(lambda config: dump_yaml(config).encode("utf-16")),
    "yaml-second-document": saved(lambda config: f"---\n{dump_yaml(config)}---\n{dump_yaml(other_user())}"),
    "yaml-repeated-key": saved(lambda config: f"current-context: other\n{dump_yaml(config)}"),
    "yaml-anchor": saved(
        lambda config: "x: &x {token: s3cret}\n" + dump_yaml(config).replace("token: s3cret", "<<: *x")
    ),
    "no-kind": saved(lambda config: {key: config[key] for key in config.keys() - {"kind", "apiVersion"}}),
    "empty-settings": Form(
        TOKEN,
        {"proxy-url": "", "certificate-authority": "", "disable-compression": True},
        {"token": "s3cret", "exec": None, "as": "", "as-groups": [], "as-user-extra": None, "username": ""},
    ),
    "plain-text": saved(lambda _: "s3cret", "found plain text"),
    "repeated-name": saved(lambda config: config | {"users": config["users"] * 2}, "2 users are named"),
    "no-current-context": saved(lambda config: config | {"current-context": ""}, "current-context is not set"),
    "unknown-context": Form("named 'other'", context="other"),
    # Lists of files
    "list-with-gaps": merged(TOKEN, "missing::empty:nulls:config:config", empty="", nulls="clusters:\nusers: null\n"),
    "list-first-user-wins": merged(OTHER, "first:config", first={"users": other_user()["users"]}),
    "list-first-context-wins": merged(TOKEN, "config:second", second=other_user("second")),
    "list-with-context-flag": merged(OTHER, "config:second", "second", second=other_user("second")),
    "list-with-only-current-context": merged(OTHER, "a:config:b", a="current-context: b", b=other_user("b")),
    "list-paths-are-relative-to-their-file": merged(
        OTHER, "d/a:config", **{"d/a": {"users": [{"name": "demo", "user": {"tokenFile": "t"}}]}, "d/t": "other"}
    ),
    "list-with-invalid-file": merged("not valid YAML", "config:bad", bad="a: ["),
    "list-is-empty": merged(TOKEN, ""),
}


@dataclass(frozen=True)
class Workstation:
    form: Form
    expected: Login | str
    #: Returns what the proxy and the server have seen.
    observe: Callable[[], Login]


@pytest.fixture(params=FORMS)
def workstation(request, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Workstation]:
    form = FORMS[request.param]
    with ExitStack() as stack:
        tls = build_server_context(*form.serving) if form.serving else None
        try:
            server = stack.enter_context(serve(ApiHandler, tls=tls, host=form.address))
        except OSError:
            pytest.skip(f"this machine cannot listen on {form.address}")
        handler = SocksProxyHandler if form.proxy == "socks5" else HttpProxyHandler
        proxy = stack.enter_context(serve(handler, tls=build_server_context() if form.proxy == "https" else None))
        proxy.target_port = server.port
        proxy.password = form.proxy_password

        def fill(value):
            if isinstance(value, bytes):
                return value
            text = json.dumps(value).replace("$PORT", str(server.port)).replace("$HOME", str(tmp_path))
            return json.loads(text.replace("$PROXY", f"127.0.0.1:{proxy.port}"))

        config = fill(build_kubeconfig({"server": "https://127.0.0.1:$PORT", **form.cluster}, form.user))
        for name, content in ({"config": dump_yaml} | form.files).items():
            write_file(tmp_path / ".kube" / name, fill(content(config) if callable(content) else content))
        for name in ("KUBECONFIG", "KUBERNETES_SERVICE_HOST", *PROXY_VARIABLES):
            monkeypatch.delenv(name, raising=False)
        # kubectl falls back to this server if it finds none.
        defaults = {"HOME": "$HOME", "KUBERNETES_MASTER": "http://127.0.0.1:$PORT"}
        for name, value in fill(defaults | form.environment).items():
            monkeypatch.setenv(name, value)
        usual = {"path": "/version", "host": "127.0.0.1:$PORT"}
        expected = form.expected if isinstance(form.expected, str) else fill(usual | form.expected)
        yield Workstation(form, expected, lambda: dict(*proxy.seen[-1:]) | dict(*server.seen[-1:]))


def test_form_gives_the_expected_login(workstation: Workstation) -> None:
    def connect() -> None:
        with open_api(context=workstation.form.context) as api:
            api.get("/version")
            list(api.watch("/version", timeout=timedelta(seconds=1)))

    if isinstance(workstation.expected, str):
        with pytest.raises(AgentError, match=workstation.expected) as raised:
            connect()
        assert "s3cret" not in str(raised.value)
        assert workstation.observe() == {}
    else:
        connect()
        assert workstation.observe() == workstation.expected


@pytest.mark.kubernetes
def test_kubectl_gives_the_expected_login(workstation: Workstation) -> None:
    context = [f"--context={workstation.form.context}"] if workstation.form.context else []
    result = subprocess.run(
        [require_program("KUBECTL", "kubectl"), "version", *context],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    if isinstance(workstation.expected, str) or workstation.form.is_tolerated:
        assert (result.returncode, workstation.observe()) == (1, {})
    else:
        assert (result.returncode, workstation.observe()) == (0, workstation.expected), result.stderr
