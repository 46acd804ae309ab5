"""Recreate deleted objects from the recorded history, through the API server. Start reading at `operation`.

    request     has the options          scope                     selects objects
    search      reads the history        deletions, dependents     find the deletion and the objects that it took
    live        reads the live cluster   plan                      selection, ordering and rewrite decide
    executor    writes the objects       report, export            format the plan and the result, or write manifests

`_survey` inspects a deletion that has not finished. `_endangered` saves its volumes, `_survivors` saves its intact
dependents, and `_terminating` finishes it.

These modules know no kinds. They call the interface in `_handler`, which each special kind implements in `_kinds`.
`_differences` compares live objects with recorded ones, `_field_managers` keeps the user's deployment tools working,
`_helm` recognizes releases, and `_helm_revisions` and `_verdict` check the whole plan.
"""
