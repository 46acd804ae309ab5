"""The kubelet's settings. `table` has one entry for each, and `setting` describes an entry.

The schema, the flags, kubelet.conf, the warnings and a rollout's preview are all derived from the table.
"""
