"""Get the configuration of a bare-metal control plane by running `kops toolbox enroll` against a loopback receiver.

No other kops command outputs this configuration. For a control plane, the command changes neither the state store nor
the cluster. Source: kops pkg/commands/toolbox_enroll.go.
"""

from __future__ import annotations

import asyncio
import importlib.util
import logging
import shutil
import tempfile
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING

from agents.errors import DeadlineError, NotFoundError, SpecError
from agents.host.child import run_child, start_child
from agents.stores.url import open_store, split_blob_url
from nodeup.bootstrap.messages import NodeConfig
from nodeup.load import BlobReader, load_node_config
from nodeup.spec.boot import BootConfig

if TYPE_CHECKING:
    from asyncssh import SSHKey

_CONFIG_DIRECTORY = "/etc/kubernetes/kops/config"
#: The ConfigBase of an enrolled machine.
ENROLLED_CONFIG_BASE = f"file://{_CONFIG_DIRECTORY}"
#: kops takes a few seconds, unless it must retry the download of a checksum.
_TIMEOUT = timedelta(minutes=5)
_AGENT_POLL_INTERVAL = timedelta(milliseconds=20)


@dataclass(frozen=True, slots=True, kw_only=True)
class _UploadedDirectory:
    """A `BlobReader` for a directory of the enrolled machine."""

    url: str
    files: Mapping[str, bytes]

    def read(self, key: str) -> bytes:
        path = f"{self.url.removeprefix('file://')}/{key}"
        if path not in self.files:
            raise NotFoundError(f"kops toolbox enroll did not write {path}")
        return self.files[path]


def generate_control_plane_config(url: str, boot: BootConfig, environment: Mapping[str, str]) -> NodeConfig:
    """Return the configuration that a machine would load if it were enrolled now, without private keys.

    `url` is the cluster's directory in the state store.
    """
    files = _run_enroll(url, boot.instance_group, environment)

    def open_blobs(directory: str) -> BlobReader:
        if directory.removeprefix("file://").startswith(_CONFIG_DIRECTORY):
            return _UploadedDirectory(url=directory, files=files)
        # kops copies files only from S3. A machine reads any other state store itself.
        return open_store(directory, environment=environment)

    return load_node_config(replace(boot, config_base=ENROLLED_CONFIG_BASE), environment, open_blobs=open_blobs)[1]


def _run_enroll(url: str, group: str, environment: Mapping[str, str]) -> dict[str, bytes]:
    """Return the files that kops uploads, by path."""
    state, cluster = split_blob_url(url)
    kops, agent = (shutil.which(name, path=environment.get("PATH", "")) for name in ("kops", "ssh-agent"))
    if kops is None:
        raise _build_missing_error("kops in PATH", "install the kops version that last ran kops update cluster")
    if agent is None:
        raise _build_missing_error("ssh-agent in PATH", "install the OpenSSH client")
    if importlib.util.find_spec("asyncssh") is None:
        raise _build_missing_error("asyncssh", "run the nodeup that pip installs with the extra node-agents[metal]")
    command = (kops, "toolbox", "enroll", f"--state={state}", f"--cluster={cluster}", f"--instance-group={group}")
    flags = ",".join(filter(None, (environment.get("KOPS_FEATURE_FLAGS"), "Metal")))
    try:
        upload = _receive_upload(command, agent, {**environment, "KOPS_FEATURE_FLAGS": flags})
        return asyncio.run(asyncio.wait_for(upload, _TIMEOUT.total_seconds()))
    except TimeoutError:
        raise DeadlineError(
            f"kops did not generate the configuration of instance group {group} within {_TIMEOUT.seconds} seconds",
            hint="check that kops update cluster works on this machine",
        ) from None


def _build_missing_error(what: str, fix: str) -> NotFoundError:
    return NotFoundError(
        f"cannot generate the control plane's configuration: on bare metal that needs {what}, which was not found",
        code="rollout-kops",
        hint=f"{fix}, or select only workers with --instance-group",
    )


async def _receive_upload(command: tuple[str, ...], agent: str, environment: Mapping[str, str]) -> dict[str, bytes]:
    from nodeup.cluster.rollout.client._metal.receiver import ADDRESS, run_receiver

    # asyncssh logs every request at the INFO level.
    logging.getLogger("asyncssh").setLevel(logging.WARNING)
    async with run_receiver() as receiver, _run_agent(agent, receiver.client_key) as socket:
        target = (f"--host={ADDRESS}", f"--ssh-port={receiver.port}", "--ssh-user=root")
        result = await run_child((*command, *target), environment={**environment, "SSH_AUTH_SOCK": socket})
    if result.code != 0:
        cause = result.said.rpartition("\nError: ")[2].removeprefix("Error: ")
        raise SpecError(
            f"cannot generate the control plane's configuration: kops toolbox enroll failed: {cause}",
            code="rollout-kops",
            hint="use the kops version, credentials and environment variables with which kops update cluster works",
        )
    return {path.decode(): content.getvalue() for path, content in receiver.files.items()}


@asynccontextmanager
async def _run_agent(program: str, key: SSHKey) -> AsyncIterator[str]:
    """Yield the socket of a new SSH agent that has only `key`. kops cannot take a key in any other way."""
    import asyncssh

    with tempfile.TemporaryDirectory(prefix="nodeup-") as directory:
        socket = str(Path(directory, "agent"))
        process = await start_child((program, "-D", "-a", socket), output=asyncio.subprocess.PIPE)
        try:
            while True:
                with suppress(OSError):
                    async with asyncssh.connect_agent(socket) as agent:
                        await agent.add_keys([key])
                    break
                if process.returncode is not None:
                    output, _ = await process.communicate()
                    raise SpecError(
                        f"cannot start ssh-agent for kops toolbox enroll: {output.decode(errors='replace').strip()}",
                        code="rollout-kops",
                        hint="if the socket's path is the cause, set TMPDIR to a directory with a short path",
                    )
                await asyncio.sleep(_AGENT_POLL_INTERVAL.total_seconds())
            yield socket
        finally:
            with suppress(ProcessLookupError):
                process.kill()
            await process.communicate()
