"""Run a real single-node Garage on loopback. TEST_GARAGE names the program, which conda-forge packages as `garage`."""

from __future__ import annotations

import os
import secrets
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.ports import free_ports

GARAGE = "TEST_GARAGE"


@contextmanager
def garage_server() -> Iterator[tuple[str, dict[str, str]]]:
    """Yield the URL of an empty bucket and the environment variables needed to access it."""
    rpc, api = free_ports(2)
    key = f"GK{secrets.token_hex(12)}"
    secret = secrets.token_hex(32)
    with tempfile.TemporaryDirectory() as directory:
        config = Path(directory, "garage.toml")
        config.write_text(
            f'metadata_dir = "{directory}/meta"\ndata_dir = "{directory}/data"\ndb_engine = "sqlite"\n'
            f'replication_factor = 1\nrpc_bind_addr = "127.0.0.1:{rpc}"\nrpc_public_addr = "127.0.0.1:{rpc}"\n'
            f'rpc_secret = "{secrets.token_hex(32)}"\n'
            f'[s3_api]\ns3_region = "garage"\napi_bind_addr = "127.0.0.1:{api}"\n'
        )
        program = (os.environ[GARAGE], "--config", str(config))

        def run(*arguments: str) -> str:
            return subprocess.run([*program, *arguments], capture_output=True, text=True, check=True, timeout=30).stdout

        with subprocess.Popen([*program, "server"], stderr=subprocess.DEVNULL) as server:
            try:
                deadline = time.monotonic() + 30
                while subprocess.run([*program, "status"], capture_output=True, check=False, timeout=30).returncode:
                    assert time.monotonic() < deadline, "Garage did not start"
                    time.sleep(0.2)
                run("layout", "assign", "--zone=one", "--capacity=1G", run("node", "id", "--quiet").partition("@")[0])
                run("layout", "apply", "--version=1")
                run("bucket", "create", "state")
                run("key", "import", "--yes", key, secret)
                run("bucket", "allow", "--read", "--write", "state", "--key", key)
                yield (
                    "s3://state",
                    {
                        "S3_ENDPOINT": f"http://127.0.0.1:{api}",
                        "S3_REGION": "garage",
                        "S3_ACCESS_KEY_ID": key,
                        "S3_SECRET_ACCESS_KEY": secret,
                    },
                )
            finally:
                server.kill()
