"""Find the public definitions in the source of a release or of the working tree, without importing it."""

import ast
import io
import subprocess
import tarfile
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PACKAGES = ("agents", "nodeup", "protokube", "etcdmanager")
#: These decorators give a method the signature of a gRPC handler, so its source does not show how it is called.
RPC_DECORATORS = frozenset({"answers", "tells", "streaming_rpc", "unary_rpc"})


def list_released_definitions(commit):
    """Return (module, qualified name, syntax node) for every public definition of a release."""
    archive = subprocess.run(["git", "archive", commit, "--", *PACKAGES], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"this clone has no history back to {commit[:7]}: run git fetch --unshallow")
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        sources = {Path(member.name): files.extractfile(member).read() for member in files if member.isfile()}
    return _list_definitions(sources)


def list_current_definitions():
    """Return (module, qualified name, syntax node) for every public definition of the working tree."""
    paths = (path for package in PACKAGES for path in (ROOT / package).rglob("*.py"))
    return _list_definitions({path.relative_to(ROOT): path.read_bytes() for path in paths})


def find_decorator(node, names):
    return next((text for text in map(ast.unparse, node.decorator_list) if text.partition("(")[0] in names), None)


def _list_definitions(sources):
    result = []
    for path, content in sources.items():
        module = ".".join(path.with_suffix("").parts).removesuffix(".__init__")
        if path.suffix == ".py" and "_pb2" not in path.name and "._" not in module:
            result += [(module, name, node) for name, node in _iter_definitions(ast.parse(content).body)]
    return result


def _iter_definitions(body, prefix=""):
    for node in body:
        if isinstance(node, ast.Assign | ast.AnnAssign):
            targets = node.targets if isinstance(node, ast.Assign) else [node.target]
            names = [name for target in targets for name in ast.walk(target) if isinstance(name, ast.Name)]
            names = [name.id for name in names if isinstance(name.ctx, ast.Store)]
        else:
            names = [node.name] if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef) else []
        for name in names:
            if not name.startswith("_") or name == "__init__":
                yield prefix + name, node
                if isinstance(node, ast.ClassDef):
                    yield from _iter_definitions(node.body, f"{prefix}{name}.")
