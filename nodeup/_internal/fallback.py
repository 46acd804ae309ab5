"""The script that hands a new machine to upstream's nodeup."""

from __future__ import annotations

#: The script that an instance group's spec installs. It replaces upstream's nodeup, and falls back to it.
FALLBACK_SCRIPT = "/etc/systemd/system/kops-configuration.service.d/node-agents.sh"
