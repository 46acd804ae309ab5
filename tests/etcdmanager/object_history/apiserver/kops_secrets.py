"""Wrap an encryption configuration as kops stores it."""

from __future__ import annotations

import base64
import json


def as_kops_secret(config: str) -> bytes:
    """Encode a secret as createSecret in kops' upup/pkg/fi/secrets/vfs_secretstore.go does."""
    return json.dumps({"Data": base64.b64encode(config.encode()).decode()}).encode()
