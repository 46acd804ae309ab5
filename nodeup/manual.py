"""Command groups, similar commands, examples and the meaning of exit code 2, for `--help` and the man pages."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

#: Headings of the command list, with the commands for incidents first. The rest appear under "Other commands".
COMMAND_GROUPS: Mapping[str, tuple[str, ...]] = MappingProxyType(
    {
        "Inspect and troubleshoot": ("status", "doctor", "verify", "explain", "support"),
        "Recover": ("rollback", "revive", "certs"),
        "Configure this machine": ("plan", "apply", "install", "reset"),
        "Change the cluster": ("preflight", "rollout", "rotate", "remove-node"),
        "Prepare files and assets": ("render", "assets", "bundle"),
    }
)

#: Groups of commands that are easily confused. The help of each command shows its group.
_SIMILAR_COMMANDS: tuple[Mapping[str, str], ...] = (
    {
        "status": "to see how the last run went",
        "doctor": "to find the cause of a problem, and its fix",
        "plan": "to see what apply would change",
        "verify": "to find manual changes, by comparing every byte",
    },
    {
        "apply": "to configure this machine now",
        "install": "to configure this machine now and at every boot",
        "rollout": "to update all nodes of a cluster, in a safe order",
    },
    {
        "rollback": "to undo a run on this machine",
        "reset": "to remove the node's configuration from this machine",
        "remove-node": "to drain a node, and remove it from the cluster and from etcd",
    },
    {
        "certs": "to list or renew this machine's certificates",
        "rotate": "to replace the CAs and keys of the whole cluster",
    },
)

EXAMPLES: Mapping[str, str] = MappingProxyType(
    {
        "": """
        # Show what would change on this machine
        nodeup plan

        # Apply the changes
        nodeup apply

        # Find out why a node does not join the cluster
        nodeup status
        nodeup doctor
        """,
        "preflight": """
        # Check the current kops cluster
        nodeup preflight

        # Check every cluster in a state store
        nodeup preflight --all --state s3://kops-state

        # Also restore the newest backups into a temporary etcd
        nodeup preflight demo.example.com --restore-test --download
        """,
        "plan": """
        # Show what would change on this machine
        nodeup plan

        # Plan with another boot configuration, and print one line per change
        nodeup plan --conf kube_env.yaml --no-diff
        """,
        "apply": """
        # Configure this machine to match its specification
        nodeup apply

        # Apply only files and certificates, and roll back on failure
        nodeup apply --only files,certificates --rollback-on-failure

        # Do not start any new steps after ten minutes
        nodeup apply --max-time 10m
        """,
        "rollback": """
        # List the runs that can be rolled back
        nodeup rollback --list

        # Preview a rollback of the last run, then perform it
        nodeup rollback
        nodeup rollback --yes
        """,
        "verify": """
        # Detect manual changes to this machine
        nodeup verify

        # List only the files that were changed, without reading the state store
        nodeup verify --quick
        """,
        "render": """
        # Write a node's files to a directory for review, without changing any machine
        nodeup render --conf kube_env.yaml --out node
        """,
        "explain": """
        # Show where kubelet's pod limit comes from
        nodeup explain kubelet.config.maxPods

        # Show where an API server flag comes from
        nodeup explain kube-apiserver --audit-log-path
        """,
        "assets": """
        # List the assets that this node downloads
        nodeup assets

        # Check that each asset is available from a mirror
        nodeup assets --check
        """,
        "bundle": """
        # Create a bundle with everything that a node needs, then apply it on the offline node
        nodeup bundle create --conf kube_env.yaml --out node.bundle
        nodeup bundle apply node.bundle
        """,
        "bundle create": """
        # Create a bundle without secrets for a node of another architecture
        nodeup bundle create --conf kube_env.yaml --out node.bundle --architecture arm64 --without-secrets

        # Take nodeup from a signed release, and sign the bundle with your own key
        nodeup bundle create --conf kube_env.yaml --out node.bundle --agents out --public-key r.pub --signing-key my.key
        """,
        "bundle verify": """
        # Check that a bundle is complete and not corrupt
        nodeup bundle verify node.bundle

        # Also check its signature in node.bundle.sig
        nodeup bundle verify node.bundle --public-key my.pub
        """,
        "bundle apply": """
        # Configure this machine from a bundle
        nodeup bundle apply node.bundle
        """,
        "install": """
        # Run nodeup now and on every boot
        nodeup install --conf /opt/kops/conf/kube_env.yaml
        """,
        "status": """
        # Show the current or most recent run
        nodeup status

        # Watch a run until it finishes
        nodeup status --watch
        """,
        "doctor": """
        # List this node's problems, most severe first
        nodeup doctor

        # Check only the network
        nodeup doctor --network
        """,
        "certs": """
        # Show when each certificate expires
        nodeup certs

        # Preview the renewal of a certificate, then renew it
        nodeup certs renew kubelet-server
        nodeup certs renew kubelet-server --yes
        """,
        "revive": """
        # After the API server recovers, restart the controller manager and scheduler now
        nodeup revive
        """,
        "reset": """
        # Preview what would be removed, then remove it
        nodeup reset
        nodeup reset --yes --cluster demo.example.com
        """,
        "rollout": """
        # After `kops update cluster --yes`, show what would change on each instance group
        nodeup rollout

        # Update the nodes, and follow the progress
        nodeup rollout --yes --cluster demo.example.com

        # Reboot the nodes of one group in a safe order
        nodeup rollout --reboot --instance-group nodes-a --yes --cluster demo.example.com

        # Reboot the nodes whose security updates need it, early on Saturday
        nodeup rollout --reboot-if-needed --window 'Sat 02:00-05:00 Europe/Berlin'

        # After setting the previous kubernetesVersion, show the way back
        nodeup rollout --allow-downgrade

        # Watch each canary for ten minutes, and drain the only worker although that interrupts CoreDNS
        nodeup rollout --soak 10m --ignore-budget kube-system/kube-dns

        # Preview the installation of another release of the agents, and verify its signature
        nodeup rollout --agents https://releases.example.com/node-agents/0.8.0 --public-key release.pub
        """,
        "rollout status": """
        # Show the progress, or why the rollout stopped
        nodeup rollout status

        # Follow a rollout that another command started
        nodeup rollout status --watch
        """,
        "rollout pause": """
        # Start no more nodes
        nodeup rollout pause
        """,
        "rollout resume": """
        # Continue after a pause, or retry the node that failed
        nodeup rollout resume

        # Continue although the cluster has a problem that the rollout did not cause
        nodeup rollout resume --force
        """,
        "rollout abort": """
        # End the rollout after the nodes that are being changed have finished
        nodeup rollout abort

        # End a rollout that has no coordinator, or that waits for a dead node
        nodeup rollout abort --force
        """,
        "rollout coordinate": """
        # protokube runs this on control-plane nodes, as the unit nodeup-rollout-coordinator.service
        nodeup rollout coordinate
        """,
        "rollout execute": """
        # protokube runs this on a node that has a task, as the unit nodeup-rollout-task.service
        nodeup rollout execute
        """,
        "rotate": """
        # Show the age and expiry of every key, and any rotation in progress
        nodeup rotate

        # Preview the rotation of all keys, then make every node trust new ones
        nodeup rotate all start
        nodeup rotate all start --yes --cluster demo.example.com

        # Restart the pods that need it, sign with the new keys, and distrust the old ones
        nodeup rotate all complete --restart-pods

        # Return to the previous keys
        nodeup rotate all abort

        # Replace only the key that encrypts Secrets, in one command
        nodeup rotate encryption-key

        # Give the API servers the retired keys again, before you restore an old backup
        nodeup rotate encryption-key reinstate
        """,
        "remove-node": """
        # Preview the removal of a node, then remove it
        nodeup remove-node worker-3
        nodeup remove-node worker-3 --yes --cluster demo.example.com
        """,
        "support": """
        # Write a support archive that contains no secrets
        nodeup support --out support.tar.gz
        """,
    }
)

FINDINGS: Mapping[str, str] = MappingProxyType(
    {
        "preflight": "there are warnings or incomplete checks; a blocker gives exit code 4",
        "plan": "there are pending changes",
        "verify": "the machine differs from its desired state",
        "rollback": "a rollback would make changes, but none were made",
        "assets": "an asset has no available source",
        "status": "no run has succeeded since the boot, a step is pending, a unit has failed, or the kubelet is down",
        "doctor": "problems were found",
        "certs": "some certificates need attention",
        "reset": "there is something to remove, or something could not be removed",
        "rollout": "something was left out, another rollout is unfinished, or this one was paused or aborted",
        "rotate": (
            "a rotation is unfinished or cannot be checked, or a CA expires soon; with KEYS, clients still have old "
            "keys, the encryption key was left out, or the command only finished an earlier abort"
        ),
        "rollout status": "the rollout is not complete",
        "rollout resume": "something was left out, or the rollout was paused or aborted",
    }
)
