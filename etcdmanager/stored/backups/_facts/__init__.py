"""Decide which Kubernetes objects a restore keeps in their latest state, because they record the outside world.

Start with `table`, which has one row for each such kind. docs/design/decisions/0016-keep-the-facts.md has the reasons.
"""
