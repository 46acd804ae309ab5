"""Compare the output of get, diff and extract with the real kubectl's, on a real kube-apiserver's recorded history.

    KUBE_APISERVER=… .venv/bin/pytest tests/etcdmanager/contents/test_real_api_server.py

kubectl must be in the same directory as kube-apiserver.
"""

from __future__ import annotations

import json
import random
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from agents.exit_codes import ExitCode
from etcdmanager.cli import run_command_line
from etcdmanager.commands.contents.object_output import format_json, format_yaml
from tests.support.etcd_binaries import etcd_binaries
from tests.support.kube_api_server import PROGRAM, require_program
from tests.support.recorded_cluster import RecordedCluster, recorded_cluster

pytestmark = [pytest.mark.etcd, pytest.mark.slow, pytest.mark.timeout(600)]

QUERIES = ("deploy,svc,cm,secret -n shop -o yaml", "deployment/web -n shop -o json --show-managed-fields")
#: Fragments that affect YAML's quoting, escaping and folding.
FRAGMENTS = [*"a :#'\"é😀\t\n\r-1<&\\~*{[,%@=_.\x1b", "word ", ": ", " #", "0x", "true", "e3", "---", "2024-01-01"]


@dataclass(frozen=True, kw_only=True)
class History:
    cluster: RecordedCluster
    #: A revision before the ConfigMap was changed and the Service was deleted, and kubectl's output at that revision.
    revision: int
    shown: dict[str, str]

    def run(self, line: str) -> int:
        binaries = [
            "--kube-apiserver",
            require_program(PROGRAM, "Kubernetes' API server"),
            "--binaries",
            str(etcd_binaries()),
        ]
        source = ["--at", str(self.revision), "--backup-store", self.cluster.store_url]
        return run_command_line([*line.split(), *source, *binaries])


def kubectl(kubeconfig: Path, *words: str, stdin: str = "") -> str:
    program = Path(require_program(PROGRAM, "Kubernetes' API server")).with_name("kubectl")
    argv = [program, f"--kubeconfig={kubeconfig}", f"--cache-dir={kubeconfig.parent}/cache", *words]
    return subprocess.run(argv, input=stdin.encode(), stdout=subprocess.PIPE, check=True, timeout=120).stdout.decode()


@pytest.fixture(scope="module")
def history(tmp_path_factory: pytest.TempPathFactory) -> Iterator[History]:
    with recorded_cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        for line in (
            "namespace shop",
            "deployment web --image=nginx",
            "service clusterip web --tcp=80",
            "secret generic db --from-literal=password=old",
        ):
            kubectl(cluster.kubeconfig, "create", *line.split(), "-n", "shop")
        data = {"color": "blue", "script": "set -e\necho '<ok>'\n", "long": "lorem ipsum " * 20, "enabled": "on"}
        settings = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "settings"}, "data": data}
        kubectl(cluster.kubeconfig, "apply", "-n", "shop", "-f", "-", stdin=json.dumps(settings))
        shown = {query: kubectl(cluster.kubeconfig, "get", *query.split()) for query in QUERIES}
        revision = cluster.revision()
        kubectl(cluster.kubeconfig, "patch", "cm/settings", "-n", "shop", "-p", '{"data": {"color": "red"}}')
        kubectl(cluster.kubeconfig, "delete", "service/web", "-n", "shop")
        cluster.sync()
        yield History(cluster=cluster, revision=revision, shown=shown)


@pytest.mark.parametrize("query", QUERIES)
def test_get_prints_exactly_what_kubectl_printed(
    history: History, capsys: pytest.CaptureFixture[str], query: str
) -> None:
    assert history.run(f"get {query}") == ExitCode.OK
    assert capsys.readouterr().out == history.shown[query]


def test_diff_through_the_api_server_shows_only_real_changes(
    history: History, capsys: pytest.CaptureFixture[str]
) -> None:
    live = f"--live --kubeconfig {history.cluster.kubeconfig}"
    assert history.run(f"diff {live} --json") == ExitCode.FINDING
    result = json.loads(capsys.readouterr().out)
    differing = {key for kind in ("added", "removed", "changed") for key in result[kind]}
    assert {key for key in differing if not key.startswith(("/registry/leases/", "/registry/ipaddresses/"))} == {
        "/registry/configmaps/shop/settings",
        "/registry/services/specs/shop/web",
    }

    assert history.run(f"diff cm/settings deploy/web -n shop {live} -o yaml") == ExitCode.FINDING
    lines = capsys.readouterr().out.splitlines()
    changed = [line for line in lines if line.startswith(("- ", "+ ")) and "resourceVersion" not in line]
    assert changed == ["-  color: blue", "+  color: red"]


def test_kubectl_accepts_extracted_manifests(history: History, tmp_path: Path) -> None:
    assert history.run(f"extract cm,deploy,secret -n shop --out {tmp_path}") == ExitCode.OK

    words = ("replace", "--recursive", "-f", str(tmp_path), "--dry-run=server", "-o", "jsonpath={..color}")
    assert kubectl(history.cluster.kubeconfig, *words) == "blue"


def test_unusual_strings_are_formatted_as_kubectl_formats_them(tmp_path: Path) -> None:
    choose = random.Random(1)
    strings = ["".join(choose.choices(FRAGMENTS, k=choose.choice((0, 1, 2, 4, 100)))) for _ in range(2000)]
    # kubectl does not quote the merge key, although other YAML parsers then fail to read the document.
    strings = [text for text in strings if text != "<<"]
    metadata = {"name": "a", "labels": {"a": "b"}}
    document = {"apiVersion": "example.com/v1", "kind": "Widget", "metadata": metadata, "spec": [*strings, "end\n\n"]}
    (tmp_path / "empty").touch()

    for output, format_document in (("yaml", format_yaml), ("json", format_json)):
        words = ("label", "--local", "--overwrite", "-f", "-", "a=b", "-o", output)
        assert format_document(document) == kubectl(tmp_path / "empty", *words, stdin=json.dumps(document))
