"""Keep the disks of deleted claims for a grace period. `agents.kube._internal.grace_period` describes the marks."""
