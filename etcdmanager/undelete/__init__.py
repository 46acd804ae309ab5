"""Recreate deleted objects from the recorded history, through the API server.

    search      reads the history        deletions, dependents     find the deletion and the objects that it took
    live        reads the live cluster   plan                      selection, ordering, rewrite and volumes decide
    executor    creates the objects      report                    formats the plan and the result

`_survey` inspects a deletion that has not finished. `_endangered` saves its volumes, `_survivors` saves its intact
dependents, and `terminating` finishes it.
"""
