"""Create TLS client contexts that accept the same certificates as Go programs, on every Python version.

Do not use `ssl.create_default_context`. Since Python 3.13 it demands key identifiers, which Go does not, and which the
CAs of kops 1.18 and older lack.
"""

from __future__ import annotations

import atexit
import re
import ssl
from contextlib import ExitStack, suppress
from functools import cache
from pathlib import Path

from agents.host.memory_file import create_memory_file
from agents.secret import Secret

_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----[^-]*-----END CERTIFICATE-----")
_MACOS_CA_BUNDLE = Path("/etc/ssl/cert.pem")


def create_client_context(authorities: bytes | Path | None = None) -> ssl.SSLContext:
    """Return a context that verifies servers against a PEM bundle or its file, by default the system's CAs.

    Raises:
        ssl.SSLError: If the bundle has no valid certificate.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # Trust every certificate in the bundle, even one that is not self-signed.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if authorities is None:
        _load_system_authorities(context)
    elif isinstance(authorities, Path):
        context.load_verify_locations(authorities)
    elif not _load_valid_blocks(context, authorities):
        raise ssl.SSLError(ssl.SSL_ERROR_SSL, "no valid PEM certificate found")
    return context


def create_unverified_context() -> ssl.SSLContext:
    """Return a context that accepts any server."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def load_client_certificate(context: ssl.SSLContext, certificate: bytes, key: Secret) -> None:
    """Make `context` present a PEM certificate, which its intermediate CAs may follow.

    Raises:
        ssl.SSLError: If the certificate or key is invalid, the key is encrypted, or the two do not match.
    """
    with create_memory_file(certificate) as certificate_path, create_memory_file(key.reveal()) as key_path:
        # Without a password, OpenSSL would prompt for one on the terminal.
        context.load_cert_chain(certificate_path, key_path, password=b"")


@cache
def copy_valid_certificates(bundle: bytes) -> str:
    """Return the path of a file with the valid certificates of a PEM bundle, or "" if it has none.

    Libraries reject a whole bundle because of one corrupt block. The file lasts until the process exits.
    """
    if not (blocks := _load_valid_blocks(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), bundle)):
        return ""
    files = ExitStack()
    atexit.register(files.close)
    return files.enter_context(create_memory_file("".join(f"{block}\n" for block in blocks).encode()))


def _load_system_authorities(context: ssl.SSLContext) -> None:
    context.load_default_certs()
    # The Python that python.org offers for macOS has no CAs until the user runs a separate installer.
    paths = ssl.get_default_verify_paths()
    if not (paths.cafile or paths.capath) and _MACOS_CA_BUNDLE.is_file():
        context.load_verify_locations(_MACOS_CA_BUNDLE)


def _load_valid_blocks(context: ssl.SSLContext, bundle: bytes) -> list[str]:
    """Load and return the valid certificates of a bundle. As in Go, comments and corrupt certificates are skipped."""
    loaded = []
    for block in _CERTIFICATE.findall(bundle.decode("ascii", "ignore")):
        with suppress(ssl.SSLError):
            context.load_verify_locations(cadata=block)
            loaded.append(block)
    return loaded
