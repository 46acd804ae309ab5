"""Well-known paths on a node that several parts of nodeup share."""

from __future__ import annotations

#: Directory for the state that nodeup keeps between runs. It has mode 0700. Besides the files that
#: docs/reference/nodeup.md lists, it has caches: digests.json (hashes of large files, which `verify` ignores),
#: network-facts.json (instance metadata and DNS results) and cache-uses.json (the assets of the last two runs).
STATE_DIRECTORY = "/var/lib/node-agents/nodeup"
#: Directory from which kubelet reads static pod manifests.
MANIFESTS = "/etc/kubernetes/manifests"
#: The nodeup executable. The units and the other agents' symlinks use this path on every distribution.
NODEUP_EXECUTABLE = "/opt/kops/bin/nodeup"
#: If this directory exists, as on Container-Optimized OS, kops' user data installs into it instead of into /opt.
#: Source: kops pkg/model/resources/nodeup.go.
TOOLBOX_DIRECTORY = "/var/lib/toolbox"
TOOLBOX_EXECUTABLE = f"{TOOLBOX_DIRECTORY}/kops/bin/nodeup"
TOOLBOX_BOOT_CONFIG = f"{TOOLBOX_DIRECTORY}/kops/conf/kube_env.yaml"
#: The name under which a rollout keeps the previous executable, next to the new one, while the new one is on trial.
PREVIOUS_EXECUTABLE_NAME = ".nodeup.previous"
