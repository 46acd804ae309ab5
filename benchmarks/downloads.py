"""Compare nodeup's downloader with curl, fetching four 50 MB files from four loopback servers.

    python benchmarks/downloads.py [--runs 15] [--size 50]

The servers run in a separate process and use sendfile(2). The downloader works as in `nodeup apply`: it runs four
transfers in four threads, and verifies the SHA-256 of each file and flushes it to disk before renaming it. curl
(`--parallel`, one process) neither verifies nor flushes. The runs alternate, and each is compared with the adjacent
run.

Prints medians. Exits non-zero if nodeup reaches less than 90% of curl's speed.
"""

from __future__ import annotations

import argparse
import hashlib
import multiprocessing
import os
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from agents.cli.tables import format_table
from nodeup.assets.download import Downloader
from nodeup.assets.transport import DownloadTransport

#: Minimum speed as a fraction of curl's speed.
TARGET = 0.90
FILES = 4


@dataclass(frozen=True, slots=True, kw_only=True)
class DownloadSource:
    """A test file and the URL of the server that provides it."""

    name: str
    url: str
    sha256: str


def main() -> int:
    """Run the benchmark, print the results and return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=15, help="number of runs of each downloader (default 15)")
    parser.add_argument("--size", type=int, default=50, help="size of each file in megabytes (default 50)")
    arguments = parser.parse_args()
    if shutil.which("curl") is None:
        print("skipped: curl is not installed")
        return 0
    with tempfile.TemporaryDirectory(prefix="bench-downloads-") as directory:
        ours, curls, hashing = measure(Path(directory), arguments.runs, arguments.size * 1_000_000)
    total = FILES * arguments.size
    # Compare adjacent runs, because background load varies less within a pair than between pairs.
    ratio = statistics.median(curl / own for curl, own in zip(curls, ours, strict=True))
    rows = [
        (
            label,
            f"{statistics.median(times):.3f}",
            f"{min(times):.3f}",
            f"{max(times):.3f}",
            f"{total / statistics.median(times):.0f}",
        )
        for label, times in (
            ("nodeup, verified and flushed", ours),
            ("curl --parallel", curls),
            ("SHA-256 alone, two cores", hashing),
        )
    ]
    print(format_table((f"{FILES} files of {arguments.size} MB", "median (s)", "best", "worst", "MB/s"), rows))
    print(f"nodeup reaches {ratio:.0%} of curl's speed (target {TARGET:.0%}){'' if ratio >= TARGET else ' MISSED'}")
    return 0 if ratio >= TARGET else 1


def measure(directory: Path, runs: int, size_bytes: int) -> tuple[list[float], list[float], list[float]]:
    """Return the duration in seconds of each run of nodeup, of curl, and of hashing alone."""
    content = os.urandom(1 << 20) * (size_bytes // (1 << 20) + 1)
    (directory / "file").write_bytes(content[:size_bytes])
    sha256 = hashlib.sha256(content[:size_bytes]).hexdigest()
    listeners = [socket.create_server(("127.0.0.1", 0)) for _ in range(FILES)]
    servers = multiprocessing.get_context("fork").Process(
        target=serve_file, args=(listeners, directory / "file"), daemon=True
    )
    servers.start()
    urls = [f"http://127.0.0.1:{listener.getsockname()[1]}/file" for listener in listeners]
    for listener in listeners:
        listener.close()
    sources = [
        DownloadSource(name=f"sha256:{sha256}_file{index}", url=url, sha256=sha256) for index, url in enumerate(urls)
    ]
    ours = []
    curls = []
    hashing = []
    try:
        for _ in range(runs):
            ours.append(measure_seconds(lambda: download_with_nodeup(directory / "ours", sources)))
            curls.append(measure_seconds(lambda: download_with_curl(directory / "curl", sources)))
            hashing.append(measure_seconds(lambda: hash_in_parallel(content[:size_bytes])))
            for name in ("ours", "curl"):
                shutil.rmtree(directory / name)
    finally:
        servers.terminate()
        servers.join()
    return ours, curls, hashing


def measure_seconds(act: Callable[[], None]) -> float:
    """Return the duration of `act` in seconds. Earlier writes are flushed first so that they are not counted."""
    os.sync()
    started = time.monotonic()
    act()
    return time.monotonic() - started


def download_with_nodeup(directory: Path, sources: list[DownloadSource]) -> None:
    """Download all files in the same way as `nodeup apply`."""
    downloader = Downloader(directory, transport=DownloadTransport({}))
    with ThreadPoolExecutor(max_workers=FILES) as pool:
        list(pool.map(lambda source: downloader.fetch(source.name, [source.url], source.sha256), sources))


def download_with_curl(directory: Path, sources: list[DownloadSource]) -> None:
    """Download all files with a single curl process."""
    directory.mkdir()
    arguments = [word for source in sources for word in ("--output", str(directory / source.name), source.url)]
    subprocess.run(
        ["curl", "--silent", "--no-progress-meter", "--fail", "--noproxy", "*", "--parallel", *arguments], check=True
    )


def hash_in_parallel(content: bytes) -> None:
    """Hash the downloaded amount of data in four threads, to show the minimum cost of verification."""
    with ThreadPoolExecutor(max_workers=FILES) as pool:
        list(pool.map(lambda _: hashlib.sha256(content).digest(), range(FILES)))


def serve_file(listeners: list[socket.socket], path: Path) -> None:
    """Serve the file on all listeners until the process exits."""
    threads = [
        threading.Thread(target=_accept_connections, args=(listener, path), daemon=True) for listener in listeners
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


def _accept_connections(listener: socket.socket, path: Path) -> None:
    while True:
        connection, _ = listener.accept()
        with connection, path.open("rb") as file, suppress(OSError):
            connection.recv(65536)
            size = path.stat().st_size
            connection.sendall(f"HTTP/1.1 200 OK\r\nContent-Length: {size}\r\nConnection: close\r\n\r\n".encode())
            connection.sendfile(file)


if __name__ == "__main__":
    sys.exit(main())
