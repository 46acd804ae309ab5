"""Run nodeup as a subprocess on a directory that acts as a node's root."""

from __future__ import annotations

import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from tests.support.forks import run_process

ROOT = Path(__file__).resolve().parents[2]
OS_RELEASE = 'ID=debian\nVERSION_ID="12"\nPRETTY_NAME="Debian GNU/Linux 12 (bookworm)"\n'


@dataclass
class Node:
    """A node's root directory, with methods that run nodeup on it."""

    root: Path
    conf: Path
    assets: Path

    def nodeup(self, *words: str, code: int = 0) -> subprocess.CompletedProcess[str]:
        argv = [sys.executable, "-m", "nodeup.cli", *words]
        result = run_process(argv, cwd=ROOT, timeout=120)
        assert result.returncode == code, f"{' '.join(words)}: {result.returncode}\n{result.stdout}\n{result.stderr}"
        return result

    def plan(self, *words: str, code: int = 0) -> str:
        return self.nodeup("plan", "--conf", str(self.conf), "--root", str(self.root), *words, code=code).stdout

    def apply(self, *words: str, code: int = 0) -> subprocess.CompletedProcess[str]:
        return self.nodeup("apply", "--conf", str(self.conf), "--root", str(self.root), *words, code=code)

    def verify(self, *words: str, code: int = 0) -> str:
        return self.nodeup("verify", "--conf", str(self.conf), "--root", str(self.root), *words, code=code).stdout


def tree(root: Path) -> dict[str, tuple[int, int, bytes]]:
    return {
        str(path.relative_to(root)): (path.lstat().st_ino, path.lstat().st_mode, path.read_bytes())
        for path in root.rglob("*")
        if path.is_file() and not path.is_symlink() and "/run/" not in str(path)
    }
