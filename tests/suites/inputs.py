"""Find the files that a step's result depends on, and compute a digest that only a change of behavior alters."""

from __future__ import annotations

import ast
import hashlib
import re
import subprocess
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path, PurePosixPath

#: Every step depends on all of these, because the tests build the executable from them.
_SHIPPED = ("agents", "nodeup", "protokube", "etcdmanager", "packaging", "systemd", "pyproject.toml")
_WORD = re.compile(r"[\w./@-]+")


class SourceTree:
    """The tracked files of a Git working tree, as they are when this object is created."""

    def __init__(self, root: Path) -> None:
        names = subprocess.check_output(["git", "ls-files", "-z"], cwd=root, text=True).split("\0")
        self._contents = {name: (root / name).read_bytes() for name in names if (root / name).is_file()}
        self._modules = {name for name in self._contents if name.endswith(".py")}
        self._references: dict[str, set[str]] = {}
        #: Maps each way to name a file in a string to the files that it can mean.
        self._by_suffix: dict[str, set[str]] = {}
        #: The other files of each directory that has modules, including those in subdirectories without modules.
        self._data: dict[PurePosixPath, set[str]] = {PurePosixPath(name).parent: set() for name in self._modules}
        for name in self._contents:
            path = PurePosixPath(name)
            for start in range(len(path.parts)):
                self._by_suffix.setdefault("/".join(path.parts[start:]), set()).add(name)
            if name not in self._modules and (owner := next((up for up in path.parents if up in self._data), None)):
                self._data[owner].add(name)

    def compute_exact_digest(self) -> str:
        """Return a digest of every byte of every file."""
        return _digest(self._contents.items())

    def compute_digest(self, sources: Iterable[str]) -> str:
        """Return a digest of these files or directories, all that they use, and the shipped files.

        The comments, docstrings and layout of Python files do not count.
        """
        contents = ((name, self._contents[name]) for name in self.find_inputs(sources))
        return _digest((name, _normalize(text) if name in self._modules else text) for name, text in contents)

    def find_inputs(self, sources: Iterable[str]) -> set[str]:
        """Return these files or the files in these directories, all that they use, and the shipped files."""
        found = self._list_below(_SHIPPED)
        pending = self._list_below(sources)
        while pending := pending - found:
            found |= pending
            pending = {used for name in pending & self._modules for used in self._find_references(name)}
        return found

    def _list_below(self, paths: Iterable[str]) -> set[str]:
        prefixes = tuple("" if path == "." else f"{path}/" for path in paths)
        return {name for name in self._contents if f"{name}/".startswith(prefixes)}

    def _find_references(self, module: str) -> set[str]:
        """Return a module's imports, its conftest files, the data beside it, and the files that its strings name."""
        if module not in self._references:
            path = PurePosixPath(module)
            found = {f"{parent}/conftest.py" for parent in path.parents} | self._data[path.parent]
            for word in set(_iter_names(ast.parse(_normalize(self._contents[module])))):
                stem = word.replace(".", "/")
                found |= {f"{stem}.py", f"{stem}/__main__.py"}
                if "." in word:
                    found |= self._by_suffix.get(word, set())
            self._references[module] = found & self._contents.keys()
        return self._references[module]


def _iter_names(tree: ast.Module) -> Iterator[str]:
    """Yield the names that a module imports, and the words of its strings."""
    for node in ast.walk(tree):
        match node:
            case ast.Import(names=names):
                yield from (alias.name for alias in names)
            case ast.ImportFrom(module=str(package), names=names):
                yield from (package, *(f"{package}.{alias.name}" for alias in names))
            case ast.Constant(value=str(text)):
                yield from _WORD.findall(text)


@cache
def _normalize(source: bytes) -> bytes:
    """Return a module without its comments and docstrings. A module that reads `__doc__` keeps its docstrings."""
    tree = ast.parse(source)
    if b"__doc__" not in source:
        for node in ast.walk(tree):
            is_definition = isinstance(node, ast.Module | ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef)
            if is_definition and ast.get_docstring(node, clean=False) is not None:
                node.body = node.body[1:] or [ast.Pass()]
    return ast.unparse(tree).encode()


def _digest(files: Iterable[tuple[str, bytes]]) -> str:
    listing = sorted(f"{name} {hashlib.sha256(content).hexdigest()}" for name, content in files)
    return hashlib.sha256("\n".join(listing).encode()).hexdigest()[:16]
