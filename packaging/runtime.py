"""Build the third-party part of the single-file executable: Python, shared libraries and wheels, minus unused files."""

from __future__ import annotations

import hashlib
import platform
import shutil
import subprocess
import tarfile
import tempfile
import zipfile
from pathlib import Path

from parts import ARCHITECTURES, CACHE, PYTHON_MINOR, ROOT, fetch_locked_files
from private_apt import run
from strip_elf import strip_library
from wheel_contents import list_embedded_libraries

#: Standard library modules, including extension modules, that the agents never use.
UNNEEDED_STDLIB = (
    "ensurepip", "idlelib", "tkinter", "turtledemo", "test", "pydoc_data", "unittest", "venv", "_pyrepl", "_curses*",
    "readline.*", "_dbm.*", "_tkinter.*", "_test*", "_ctypes_test*", "_xxtestfuzz*", "xxlimited*", "xxsubtype*",
    "_interp*", "_sqlite3.*", "sqlite3", "turtle.py", "gettext.py", "profiling", "_remote_debugging.*",
)  # fmt: skip
#: Replacement for gettext. For each message, argparse would make gettext search for four catalogs that never exist.
GETTEXT_STUB = '''\
"""Return messages untranslated, because no translation catalogs are bundled."""
def gettext(message):
    return message
def ngettext(singular, plural, number):
    return singular if number == 1 else plural
'''
#: Shared libraries from glibc and other packages that no bundled program links against.
UNNEEDED_LIBRARIES = (
    "libmvec", "libBrokenLocale", "libanl", "libc_malloc_debug", "libexpatw", "libmemusage", "libnsl", "libnss_hesiod",
    "libpcprofile", "libpsx", "libthread_db",
)  # fmt: skip
#: Parts of wheels that only compilers, tests or developers need.
UNNEEDED_WHEEL_PATHS = ("pycparser", "cffi", "psutil/tests", "boto3/examples", "obstore/tests", "bin", "include")
UNNEEDED_SUFFIXES = (".pyi", ".pyx", ".pxd", ".h", ".c", ".typed")
#: The AWS services that the agents call. The rest of botocore's 28 MB of service data is left out.
BOTOCORE_SERVICES = ("ec2", "autoscaling", "elbv2", "route53", "s3", "sqs", "ssm", "sso", "sso-oidc", "sts", "ecr")


def build_runtime_archive(architecture: str, *, exact: bool = False) -> Path:
    """Return the archive with Python and all libraries. It is cached by a digest of its inputs."""
    files = fetch_locked_files(architecture, exact=exact)
    build_scripts = (ROOT / "packaging" / name for name in ("runtime.py", "pack.py", "strip_elf.py", "zstd_frames.py"))
    inputs = hashlib.sha256(
        b"".join(path.read_bytes() for path in build_scripts) + " ".join(path.name for path in files).encode()
    )
    packed = CACHE / f"runtime-{architecture}-{inputs.hexdigest()[:16]}.packed"
    if not packed.exists():
        with tempfile.TemporaryDirectory(dir=CACHE) as directory:
            home = Path(directory) / "home"
            copy_python(unpack_debs(files, Path(directory) / "tree"), home, architecture)
            unpack_wheels(files, home / "site")
            shutil.copy(ROOT / "packaging/zstd_frames.py", home)
            for library in (path for path in home.rglob("*") if ".so" in path.name and path.is_file()):
                library.write_bytes(strip_library(library.read_bytes()))
            # xz also has an arm64 filter, but the version in RHEL 8 does not support it.
            options = ("--x86",) if architecture == "amd64" else ()
            compile_and_pack(home, Path(directory) / "packed", *options).rename(packed)
    return packed


def compile_and_pack(home: Path, archive: Path, *options: str) -> Path:
    """Compile and pack a tree using the bundled Python for this machine's architecture, and return the archive."""
    python = (*prepare_host_python(), "-S", "-B", "-X", "no_debug_ranges")
    command = [*python, str(ROOT / "packaging/pack.py"), str(home), str(archive), *options]
    subprocess.run(command, check=True, env={"PYTHONHASHSEED": "0", "LC_ALL": "C.UTF-8"})
    return archive


def prepare_host_python() -> tuple[str, ...]:
    """Unpack the bundled Python for this machine's architecture into the cache, and return the command that runs it."""
    files = fetch_locked_files(get_host_architecture(), exact=False)
    names = " ".join(path.name for path in files if path.suffix == ".deb")
    interpreter = CACHE / f"python-{hashlib.sha256(names.encode()).hexdigest()[:16]}"
    if not interpreter.exists():
        with tempfile.TemporaryDirectory(dir=CACHE) as directory:
            copy_python(unpack_debs(files, Path(directory) / "tree"), Path(directory) / "home", get_host_architecture())
            (Path(directory) / "home").rename(interpreter)
    python = str(interpreter / "bin/python3")
    libraries = str(interpreter / "lib")
    return (f"{libraries}/ld-linux.so", "--argv0", python, "--library-path", libraries, python)


def unpack_debs(files: tuple[Path, ...], tree: Path) -> Path:
    """Unpack the Debian packages in `files` into `tree`, and return `tree`."""
    for deb in files:
        if deb.suffix == ".deb":
            run("dpkg", "-x", str(deb), str(tree))
    return tree


def copy_python(tree: Path, home: Path, architecture: str) -> None:
    """Copy the interpreter, its standard library and the shared libraries from the unpacked Debian packages.

    The standard library goes to lib/python3.N, where the interpreter expects it relative to its own path. Otherwise,
    the interpreter would use the host's standard library.
    """
    (home / "bin").mkdir(parents=True)
    triplet = f"{ARCHITECTURES[architecture]}-linux-gnu"
    shutil.copy2(tree / f"usr/bin/python{PYTHON_MINOR}", home / "bin/python3")
    shutil.copytree(
        tree / f"usr/lib/python{PYTHON_MINOR}",
        home / f"lib/python{PYTHON_MINOR}",
        # sitecustomize.py is a link into /etc, so it would be copied from the build machine.
        ignore=shutil.ignore_patterns(*UNNEEDED_STDLIB, "__pycache__", "config-*", "sitecustomize.py"),
    )
    (home / f"lib/python{PYTHON_MINOR}/gettext.py").write_text(GETTEXT_STUB)
    libraries = sorted((tree / "usr/lib" / triplet).glob("*.so*"))
    targets = {library.readlink().name for library in libraries if library.is_symlink()}
    for library in libraries:
        if library.is_file() and library.name not in targets and library.name.split(".")[0] not in UNNEEDED_LIBRARIES:
            # Symlinks are followed, so each soname becomes a regular file.
            shutil.copy2(library, home / "lib" / library.name)
    (loader,) = (home / "lib").glob("ld-linux-*")
    loader.rename(home / "lib/ld-linux.so")
    systemd = tree / "usr/lib/python3/dist-packages/systemd"
    shutil.copytree(systemd, home / "site/systemd", ignore=shutil.ignore_patterns("__pycache__", "*test*"))
    for module in list((home / "site/systemd").glob("*.so")):
        if f".cpython-{PYTHON_MINOR.replace('.', '')}-" not in module.name:
            module.unlink()
    (home / "licences").mkdir()
    for notice in sorted(tree.glob("usr/share/doc/*/copyright")):
        shutil.copy2(notice, home / "licences" / notice.parent.name)
    shutil.copytree(tree / "usr/share/common-licenses", home / "licences/common-licenses")


def unpack_wheels(files: tuple[Path, ...], site: Path) -> None:
    """Unpack the run-time dependencies into `site`, and delete the files that are never used on a node."""
    for path in files:
        if path.suffix == ".whl":
            list_embedded_libraries(path)  # Fails if the bill of materials would omit some of the wheel's machine code.
            with zipfile.ZipFile(path) as wheel:
                wheel.extractall(site)  # noqa: S202 - the wheel comes from the registry and is pinned in the lock
        elif path.suffix == ".gz":
            unpack_source(path, site)
    for unneeded in UNNEEDED_WHEEL_PATHS:
        shutil.rmtree(site / unneeded, ignore_errors=True)
    services = [path for path in (site / "botocore/data").iterdir() if path.is_dir()]
    for service in services:
        if service.name not in BOTOCORE_SERVICES:
            shutil.rmtree(service)
    for path in [path for path in site.rglob("*") if path.suffix in UNNEEDED_SUFFIXES]:
        path.unlink()


def unpack_source(path: Path, site: Path) -> None:
    """Copy the package from a source archive into `site`, with its license and metadata in a wheel's layout."""
    name = path.name.split("-")[0]
    root = path.name.removesuffix(".tar.gz")
    with tempfile.TemporaryDirectory(dir=CACHE) as directory, tarfile.open(path) as source:
        source.extractall(directory, filter="data")
        shutil.copytree(Path(directory) / root / name, site / name)
        (site / f"{root}.dist-info").mkdir()
        for file, renamed in (("LICENSE", "LICENSE"), ("PKG-INFO", "METADATA")):
            shutil.copy2(Path(directory) / root / file, site / f"{root}.dist-info" / renamed)


def get_host_architecture() -> str:
    """Return Debian's name for this machine's architecture."""
    return next(name for name, machine in ARCHITECTURES.items() if machine == platform.machine())
