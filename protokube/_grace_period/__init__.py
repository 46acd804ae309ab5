"""Keep the disks of deleted claims for a grace period. `agents.kube._grace_period` describes the marks."""
