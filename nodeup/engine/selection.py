"""Select the subgraph that `apply --only` runs, and list the dependencies that it leaves out. No I/O.

A selected step runs together with the steps that produce its content, create its owner and create its parent
directories. Other dependencies are not followed, because they would pull in the whole plan (a unit depends on all
files).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from types import MappingProxyType

from agents.errors import SpecError
from nodeup.engine.graph import FOLLOWED_RULES, Step, StepGraph

#: Maps each kind accepted by `--only` to the matching prefixes of resource ids. Steps that remove obsolete resources
#: run only if they are selected explicitly.
KINDS: Mapping[str, tuple[str, ...]] = MappingProxyType(
    {
        "files": ("file", "directory", "symlink", "archive", "image-files", "hosts"),
        "services": ("unit",),
        "units": ("unit",),
        "packages": ("packages", "package", "apt-source"),
        "certificates": ("certificate", "bootstrap", "kubeconfig", "readers"),
        "images": ("image", "image-archive"),
        "assets": ("asset",),
        "mounts": ("bind-mount", "volume"),
        "users": ("user",),
        "obsolete": ("former", "former-unit"),
    }
)


@dataclass(frozen=True, slots=True, kw_only=True)
class GraphSelection:
    """The subgraph that `apply --only` runs."""

    graph: StepGraph
    #: Dependencies of the selected steps that `--only` skips, as (dependency id, dependent step id) pairs.
    unfollowed: tuple[tuple[str, str], ...]


def select_steps(graph: StepGraph, words: Sequence[str]) -> GraphSelection:
    """Return the subgraph of the steps that match the `--only` selectors.

    Each selector in `words` is a resource kind, an id, a path or a substring of an id.

    Raises:
        SpecError: If a selector matches no step.
    """
    named: dict[str, None] = {}
    for selector in words:
        matches = _match_selector(graph, selector)
        if not matches:
            kinds = ", ".join(KINDS)
            raise SpecError(
                f"--only {selector}: no resource in this node's plan matches that name; valid kinds are {kinds}",
                code="only",
            )
        named.update(dict.fromkeys(matches))
    chosen = set(named)
    waiting = list(named)
    while waiting:
        for dependency in graph.dependencies[waiting.pop()]:
            if dependency.rule in FOLLOWED_RULES and dependency.on not in chosen:
                chosen.add(dependency.on)
                waiting.append(dependency.on)
    steps = tuple(step for step in graph.steps if step.id in chosen)
    dependencies = {step.id: tuple(d for d in graph.dependencies[step.id] if d.on in chosen) for step in steps}
    unfollowed = {d.on: step.id for step in reversed(steps) for d in graph.dependencies[step.id] if d.on not in chosen}
    return GraphSelection(
        graph=StepGraph(steps=steps, dependencies=dependencies), unfollowed=tuple(sorted(unfollowed.items()))
    )


def _match_selector(graph: StepGraph, selector: str) -> list[str]:
    if selector in KINDS:
        return [
            step.id for step in graph.steps if step.id.partition(":")[0] in KINDS[selector]
        ] or _raise_no_steps_of_kind(selector)
    exact = [step.id for step in graph.steps if selector in {step.id, _strip_kind_prefix(step)}]
    return exact or [
        step.id for step in graph.steps if selector in step.id and not step.id.startswith(("former:", "former-unit:"))
    ]


def _strip_kind_prefix(step: Step) -> str:
    return step.id.partition(":")[2]


def _raise_no_steps_of_kind(selector: str) -> list[str]:
    raise SpecError(f"--only {selector}: this node's plan has no resources of that kind", code="only")
