"""Rules for nodeup's source that keep the command line out of the logic, and the repository out of the messages."""

import ast
import re
from pathlib import Path

NODEUP = Path(__file__).parents[3] / "nodeup"
#: The private modules that turn arguments into typed requests.
PARSERS = ("request.py", "cluster_options.py")


def test_only_parsers_import_argparse() -> None:
    below = [path for path in NODEUP.glob("*/**/*.py") if path.parent.name != "commands"]

    assert [path for path in below if path.name not in PARSERS and "import argparse" in path.read_text()] == []


def test_no_message_points_to_a_page_that_is_not_installed() -> None:
    found = []
    for path in NODEUP.rglob("*.py"):
        if "docs/" not in (source := path.read_text()):
            continue
        nodes = list(ast.walk(ast.parse(source)))
        docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
        texts = [str(node.value) for node in nodes if isinstance(node, ast.Constant) and node not in docstrings]
        found += [(path.name, text) for text in texts if re.search(r"(?<![\w/])docs/", text)]

    assert found == []
