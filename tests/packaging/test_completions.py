"""Test the `completion` command, and run the scripts that it generates in real shells."""

from __future__ import annotations

import json
import os
import pty
import select
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from completions import INSTALL_PATHS, build_completion_files, build_scripts

from agents.exit_codes import ExitCode
from tests.support.forks import run_process

pytestmark = pytest.mark.extended

ROOT = Path(__file__).resolve().parents[2]
MODULES = {"nodeup": "nodeup.cli", "protokube": "protokube.cli", "etcd-manager": "etcdmanager.cli"}
#: Pairs of a partial command line and the word that its last word must complete to.
CASES = [
    ("nodeup veri", "verify"),
    ("etcd-manager masterl", "masterleases"),
    ("etcd-manager prune --dry", "--dry-run"),
    ("nodeup plan --no-d", "--no-diff"),
    ("nodeup plan --profile k", "kops"),
    ("nodeup plan --conf kube_", "kube_env.yaml"),
    ("nodeup bundle cr", "create"),
    ("nodeup help rollb", "rollback"),
    ("nodeup completion z", "zsh"),
    ("etcd-manager --json restore-b", "restore-backup"),
    ("etcd-manager restore-backup main latest --discard-n", "--discard-newer"),
    ("etcd-manager add-backup kube_", "kube_env.yaml"),
    ("protokube check-takeover --conf", "--config"),
]
#: The zsh script completes an option's value only if it is a separate word.
JOINED_VALUE_CASE = ("nodeup plan --conf=kube_", "--conf=kube_env.yaml")


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a root directory with all completion scripts at their installation paths, and one file to complete."""
    root = tmp_path_factory.mktemp("root")
    for name, text in build_completion_files().items():
        (root / name.lstrip("/")).parent.mkdir(parents=True, exist_ok=True)
        (root / name.lstrip("/")).write_text(text)
    (root / "kube_env.yaml").touch()
    (root / "bin").mkdir()
    for program, module in MODULES.items():
        (root / "bin" / program).write_text(f'#!/bin/sh\nPYTHONPATH={ROOT} exec {sys.executable} -m {module} "$@"\n')
        (root / "bin" / program).chmod(0o755)
    return root


def find_script(root: Path, program: str, shell: str) -> Path:
    return root / INSTALL_PATHS[shell].format(program=program).lstrip("/")


def run_program(program: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    argv = [sys.executable, "-m", MODULES[program], *arguments]
    return run_process(argv, cwd=ROOT)


def complete_in_terminal(argv: list[str], setup: str, line: str, directory: Path) -> str:
    """Type `line`, Tab and Enter into an interactive shell, and return the last argument that the command received."""
    program = line.split(maxsplit=1)[0]
    result = directory / "completed"
    result.unlink(missing_ok=True)
    terminal, child = pty.openpty()
    environment = {"PATH": os.environ["PATH"], "HOME": str(directory), "TERM": "xterm", "INPUTRC": os.devnull}
    with subprocess.Popen(
        argv, stdin=child, stdout=child, stderr=child, cwd=directory, env=environment, start_new_session=True
    ) as shell:
        try:
            stub = f'{program}() {{ echo "${{@: -1}}" > completed; exit; }}'
            os.write(terminal, f"{setup}; {stub}; PS1=ready$((6 * 7))\n".encode())
            output = b""
            while b"ready42" not in output:
                assert select.select([terminal], [], [], 60)[0], output
                output += os.read(terminal, 4096)
            os.write(terminal, f"{line}\t\n".encode())
            shell.wait(60)
        finally:
            shell.kill()
            os.close(child)
            os.close(terminal)
    return result.read_text().strip()


@pytest.mark.parametrize(("line", "expected"), [*CASES, JOINED_VALUE_CASE])
def test_bash_completes_commands_options_choices_and_files(installed: Path, line: str, expected: str) -> None:
    setup = f"source {find_script(installed, line.split(maxsplit=1)[0], 'bash')}"
    assert complete_in_terminal(["bash", "--norc", "-i"], setup, line, installed) == expected


@pytest.mark.skipif(not shutil.which("zsh"), reason="needs zsh")
@pytest.mark.parametrize(("line", "expected"), CASES)
def test_zsh_completes_commands_options_choices_and_files(installed: Path, line: str, expected: str) -> None:
    setup = f"fpath+=({find_script(installed, 'nodeup', 'zsh').parent}); autoload -Uz compinit; compinit -u"
    assert complete_in_terminal(["zsh", "-f", "-i"], setup, line, installed) == expected


def complete_in_fish(root: Path, line: str) -> list[str]:
    """Return fish's candidates for a partial command line, each followed by a tab and its description, if any."""
    command = f"source {find_script(root, line.split(maxsplit=1)[0], 'fish')}; complete -C '{line}'"
    return subprocess.check_output(["fish", "--no-config", "-c", command], cwd=root, text=True).splitlines()


@pytest.mark.skipif(not shutil.which("fish"), reason="needs fish")
@pytest.mark.parametrize(("line", "expected"), [*CASES, JOINED_VALUE_CASE])
def test_fish_completes_commands_options_choices_and_files(installed: Path, line: str, expected: str) -> None:
    assert complete_in_fish(installed, line)[0].partition("\t")[0] == expected


@pytest.mark.skipif(not shutil.which("fish"), reason="needs fish")
def test_fish_shows_help_text_for_commands(installed: Path) -> None:
    candidates = complete_in_fish(installed, "etcd-manager backup-")
    assert candidates == ["backup-now\trequest a backup and wait for it to complete"]


@pytest.mark.parametrize(
    ("setup", "line", "expected"),
    [
        ("bash", "etcd-manager --json restore-b\t--discard-n", "--discard-newer"),
        ("bash", "nodeup plan --conf=kube_", "--conf=kube_env.yaml"),
        ("bash", "protokube check-takeover --conf", "--config"),
        ("zsh", "etcd-manager restore-b\t--discard-n", "--discard-newer"),
        ("zsh from fpath", "nodeup bundle cr", "create"),
    ],
)
def test_printed_script_completes_by_running_the_program(installed: Path, setup: str, line: str, expected: str) -> None:
    program = line.split(maxsplit=1)[0]
    compinit = "autoload -Uz compinit; compinit -u -D"
    commands = {
        "bash": f"source <({program} completion bash)",
        "zsh": f"source <({program} completion zsh); {compinit}",
        "zsh from fpath": f"mkdir own; {program} completion zsh > own/_{program}; fpath=($PWD/own $fpath); {compinit}",
    }
    argv = ["bash", "--norc", "-i"] if setup == "bash" else ["zsh", "-f", "-i"]
    if not shutil.which(argv[0]):
        pytest.skip("needs zsh")
    assert complete_in_terminal(argv, f"PATH=$PWD/bin:$PATH; {commands[setup]}", line, installed) == expected


@pytest.mark.skipif(not shutil.which("fish"), reason="needs fish")
@pytest.mark.parametrize(("line", "expected"), [CASES[1], CASES[2], JOINED_VALUE_CASE])
def test_printed_script_completes_in_fish(installed: Path, line: str, expected: str) -> None:
    command = f"set -p PATH $PWD/bin; {line.split(maxsplit=1)[0]} completion fish | source; complete -C '{line}'"
    output = subprocess.check_output(["fish", "--no-config", "-c", command], cwd=installed, text=True)
    assert output.split()[0] == expected


@pytest.mark.parametrize("module", MODULES.values())
def test_completion_command_imports_no_more_than_the_version_command(module: str) -> None:
    def list_imports(*words: str) -> set[str]:
        code = f"import sys, {module}; {module}.main(); print(*sys.modules, file=sys.stderr)"
        done = subprocess.run([sys.executable, "-c", code, *words], cwd=ROOT, capture_output=True, check=True)
        return set(done.stderr.decode().split())

    extra = list_imports("completion", "bash") - list_imports("version")
    assert extra == {"agents.cli.completion"}


@pytest.mark.parametrize("program", MODULES)
def test_completion_command_accepts_common_options_before_its_name(program: str) -> None:
    document = json.loads(run_program(program, "--json", "-v", "completion", "zsh").stdout)
    assert (document["kind"], document["script"]) == ("Completion", run_program(program, "completion", "zsh").stdout)


def test_completion_command_rejects_unsupported_shell() -> None:
    result = run_program("nodeup", "completion", "tcsh")
    assert (result.returncode, result.stdout) == (ExitCode.USAGE, "")
    assert "invalid choice: 'tcsh'" in result.stderr


@pytest.mark.parametrize("module", MODULES.values())
def test_other_commands_do_not_import_shtab(module: str) -> None:
    code = f"import sys, {module}; {module}.main(); sys.exit('shtab' in sys.modules)"
    subprocess.run([sys.executable, "-c", code, "status", "--help"], cwd=ROOT, capture_output=True, check=True)


def test_scripts_have_no_colors_even_on_a_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHON_COLORS", "1")

    assert [name for name, script in build_scripts.__wrapped__().items() if "\x1b" in script] == []
