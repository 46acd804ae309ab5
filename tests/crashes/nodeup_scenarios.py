"""Crash scenarios for nodeup, which runs with a directory as the machine's root."""

from __future__ import annotations

import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.crashes.machine_state import capture_machine_state
from tests.crashes.matrix import CrashScenario, ScenarioFactory, ScenarioResult
from tests.crashes.programs import ROOT, ProgramRunner, program_runner
from tests.crashes.steps import CrashPoint, Loss
from tests.support.asset_server import make_asset_handler
from tests.support.http import http_server
from tests.support.node_directory import OS_RELEASE

CLUSTER = "demo.example.com"


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeupScenario:
    """A root directory, its initial state, and the nodeup command that is crashed and then rerun."""

    root: Path
    before: Path
    programs: ProgramRunner
    words: tuple[str, ...]

    def run(self, cut: CrashPoint | None) -> ScenarioResult:
        """Run the command from the initial state, crash it at `cut`, and rerun it if it crashed."""
        shutil.rmtree(self.root, ignore_errors=True)
        shutil.copytree(self.before, self.root, symlinks=True)
        ran = self.programs.run_until(cut, "nodeup.cli", *self.words)
        was_cut = ran.status == -signal.SIGKILL
        if was_cut and cut is not None and cut.loss is not Loss.PROCESS:
            shutil.rmtree(self.root / "run", ignore_errors=True)
        last = self.programs.run("nodeup.cli", *self.words) if was_cut else ran
        picture = capture_machine_state(self.root) | {"exit status": str(last.status)}
        return ScenarioResult(steps=ran.steps, was_cut=was_cut, picture=picture, said=last.said)


@dataclass(frozen=True, slots=True, kw_only=True)
class ScenarioSetup:
    """The machine on which a scenario's initial state is prepared."""

    programs: ProgramRunner
    #: The boot configuration of a control plane node.
    conf: Path
    #: The URL of the server that provides assets and images.
    url: str

    def nodeup(self, *words: str) -> str:
        """Run a nodeup command that must succeed, and return its output."""
        ran = self.programs.run("nodeup.cli", *words)
        assert ran.status == 0, ran.said
        return ran.said

    def apply_arguments(self, *more: str) -> tuple[str, ...]:
        """Return the arguments of `nodeup apply` for this machine."""
        return ("apply", "--conf", str(self.conf), "--root", str(self.programs.within), *more)


def _make_factory(prepare: Callable[[ScenarioSetup], tuple[str, ...]]) -> ScenarioFactory:
    """Return a scenario factory. `prepare` sets up the machine and returns the command to crash."""

    @contextmanager
    def stage(directory: Path) -> Iterator[CrashScenario]:
        store = directory / "store"
        root = directory / "machine"
        before = directory / "before"
        (root / "etc").mkdir(parents=True)
        (root / "etc/os-release").write_text(OS_RELEASE)
        (root / "etc/hostname").write_text("cp-a\n")
        with (
            http_server(make_asset_handler(store / "assets")) as server,
            program_runner(root, ("agents", "nodeup")) as loaded,
        ):
            words = prepare(ScenarioSetup(programs=loaded, conf=_make_store(store, server.url), url=server.url))
            root.rename(before)
            yield NodeupScenario(root=root, before=before, programs=loaded, words=words)

    return stage


def _make_store(directory: Path, assets: str) -> Path:
    """Make an example state store, and return a control-plane node's boot configuration."""
    argv = [sys.executable, "examples/make_state_store.py", "--cluster", CLUSTER, "--make-stand-ins"]
    argv += ["--store", f"file://{directory}/{CLUSTER}", "--boot-config-dir", str(directory / "boot")]
    argv += ["--assets-dir", str(directory / "assets"), "--assets-base", assets]
    subprocess.run(argv, cwd=ROOT, check=True, capture_output=True, timeout=120)
    return directory / "boot/control-plane-main/kube_env.yaml"


def _first_boot(scene: ScenarioSetup) -> tuple[str, ...]:
    return scene.apply_arguments()


def _switch_profile(scene: ScenarioSetup) -> tuple[str, ...]:
    """Switch from the node agents to kops' upstream agents, which creates, changes and deletes files."""
    scene.nodeup(*scene.apply_arguments())
    return scene.apply_arguments("--profile", "kops")


def _rollback(scene: ScenarioSetup) -> tuple[str, ...]:
    """Roll back the run that switched to the upstream agents."""
    scene.nodeup(*_switch_profile(scene))
    root = scene.programs.within
    last = max(path.name for path in (root / "var/lib/node-agents/nodeup/runs").iterdir())
    return ("rollback", last, "--yes", "--root", str(root))


def _reset(scene: ScenarioSetup) -> tuple[str, ...]:
    scene.nodeup(*scene.apply_arguments())
    return (
        "reset",
        "--yes",
        "--cluster",
        CLUSTER,
        "--conf",
        str(scene.conf),
        "--root",
        str(scene.programs.within),
        "--even-with-etcd",
    )


def _renewal(scene: ScenarioSetup) -> tuple[str, ...]:
    """Renew certificates with the same command that protokube uses."""
    scene.nodeup(*scene.apply_arguments())
    words = ("certs", "renew", "kubelet", "kube-scheduler", "--keep-keys", "--yes")
    return (*words, "--conf", str(scene.conf), "--root", str(scene.programs.within))


def _bundle(scene: ScenarioSetup) -> tuple[str, ...]:
    """Set up a machine from a bundle that includes the binaries."""
    bundle = scene.programs.within.with_name("node.tar")
    scene.nodeup(
        "bundle", "create", "--conf", str(scene.conf), "--out", str(bundle), "--registry-mirror", f"*={scene.url}"
    )
    return ("bundle", "apply", str(bundle), "--root", str(scene.programs.within), "--with-assets")


STAGES: Mapping[str, ScenarioFactory] = {
    "nodeup: first boot": _make_factory(_first_boot),
    "nodeup: another specification": _make_factory(_switch_profile),
    "nodeup: rollback": _make_factory(_rollback),
    "nodeup: renewal of certificates": _make_factory(_renewal),
    "nodeup: reset": _make_factory(_reset),
    "nodeup: bundle": _make_factory(_bundle),
}
