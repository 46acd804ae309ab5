"""The keys that encrypt backups, and the format of a key file."""

from __future__ import annotations

import base64
import binascii
import hashlib
import stat
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from agents.errors import SpecError
from agents.host.os_errors import translate_os_errors
from agents.host.user_files import read_user_file
from agents.secret import Secret

_KEY_BYTES = 32


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupKey:
    """An operator's encryption key, and the ID by which encrypted files refer to it."""

    #: The first 16 hexadecimal digits of a hash of the key.
    id: str
    secret: Secret


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupKeys:
    """The encryption keys for one cluster's backups.

    The first key encrypts, and every key can decrypt. If there are no keys, backups are not encrypted.
    """

    keys: tuple[BackupKey, ...] = ()
    #: Fetches the keys again. Set only if the keys come from a cache, because after a rotation another manager may
    #: already use a key that the cache lacks.
    reload: KeySource | None = field(default=None, compare=False, repr=False)
    #: True if unencrypted data is refused. Without the key, a writer to the store can forge only unencrypted data.
    requires_encryption: bool = False

    @property
    def id(self) -> str:
        """The ID of the key that encrypts new files, or "" if encryption is disabled."""
        return self.keys[0].id if self.keys else ""

    def find(self, key_id: str) -> BackupKey | None:
        """Return the key with the given ID, reloading cached keys if necessary, or None if there is no such key."""
        found = next((key for key in self.keys if key.id == key_id), None)
        return self.reload().find(key_id) if found is None and self.reload is not None else found


#: A function that returns the current keys. A key file is re-read on every call, so keys can be added without a
#: restart. May raise SpecError, AccessError or NotFoundError.
KeySource = Callable[[], BackupKeys]
NO_KEYS = BackupKeys()


def no_keys() -> BackupKeys:
    """Return an empty key set, which disables encryption."""
    return NO_KEYS


def read_key_file(path: str) -> BackupKeys:
    """Read encryption keys from a file that must be accessible only to its owner.

    Each line holds one base64-encoded 32-byte key, and `#` starts a comment. The first key encrypts.

    Raises:
        SpecError: If the content is invalid or the file mode is too permissive.
        NotFoundError: If the file does not exist.
        AccessError: If the file is not readable.
    """
    with translate_os_errors("read", path):
        content = read_user_file(Path(path))
        mode = stat.S_IMODE(Path(path).stat().st_mode)
    if mode & 0o077:
        raise SpecError(
            f"key file {path} can be read by others (mode {mode:04o}); expected mode 0600",
            code="backup-key-file",
            hint=f"restrict the file's permissions: chmod 600 {path}",
        )
    # Windows programs write a byte order mark, and PowerShell writes UTF-16.
    encoding = "utf-16" if content[:2] in {b"\xff\xfe", b"\xfe\xff"} else "utf-8-sig"
    return parse_keys(content.decode(encoding, "replace"), where=path)


def parse_keys(text: str, *, where: str) -> BackupKeys:
    """Return the keys in the content of a key file. Raise SpecError if a line is invalid or there is no key."""
    lines = [line.partition("#")[0].strip() for line in text.splitlines()]
    keys = tuple(_parse_key(line, f"{where}: line {number}") for number, line in enumerate(lines, start=1) if line)
    if not keys:
        raise SpecError(
            f"no key found in {where}", code="backup-key-file", hint="generate a key with `openssl rand -base64 32`"
        )
    return BackupKeys(keys=keys)


def _parse_key(line: str, where: str) -> BackupKey:
    try:
        secret = base64.b64decode(line, validate=True)
    except (binascii.Error, ValueError) as error:
        raise SpecError(f"{where}: the key is not valid base64", code="backup-key-file") from error
    if len(secret) != _KEY_BYTES:
        raise SpecError(
            f"{where}: the key has {len(secret)} bytes, expected {_KEY_BYTES}",
            code="backup-key-file",
            hint="generate a key with `openssl rand -base64 32`",
        )
    return BackupKey(id=hashlib.sha256(b"etcd-backup-key-id" + secret).hexdigest()[:16], secret=Secret(secret))
