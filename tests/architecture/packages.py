"""The root of the repository and its source packages."""

from __future__ import annotations

from pathlib import Path

ROOT = Path(__file__).parents[2]
PACKAGES = ("agents", "nodeup", "protokube", "etcdmanager")
