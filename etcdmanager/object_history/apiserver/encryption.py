"""Prepare the cluster's encryption configuration for a scratch kube-apiserver, and keep it out of all messages."""

from __future__ import annotations

import json
import logging
import re
from contextlib import suppress
from pathlib import Path

from agents.codec.documents import as_list, as_mapping, load_yaml
from agents.errors import SpecError
from agents.host import strict_paths
from agents.secret import Secret

log = logging.getLogger(__name__)

KMS_HINT = "only the KMS plugin can decrypt these objects, so run this command as root on a control-plane node"
_WHERE = "the encryption configuration"
#: Matches kube-apiserver's errors about the file. They can quote a value, a provider with its keys, or the whole file.
_CONFIG_ERROR = re.compile(
    r"encryption ?(provider |-provider-)?config|error while parsing file|transformer|resources\[\d+\]", re.IGNORECASE
)
#: The parts of such an error that cannot come from the file.
_SAFE_DETAILS = re.compile(
    r"\bresources\[\d{1,3}\](?:\.(?:resources|providers|aescbc|aesgcm|secretbox|kms|keys|name|secret)(?:\[\d{1,3}\])?)*"
    r"|\byaml: line \d{1,4}\b|secret is not of the expected length|secrets must be base64 encoded|unknown field"
    r"|duplicate field|cannot unmarshal|more than one provider specified|'Kind' is missing|'apiVersion' is missing"
    r"|Required value|no kind|no such file or directory|permission denied"
)


def omit_unreachable_kms(config: Secret) -> Secret:
    """Return the configuration without the KMS providers whose plugin does not run on this machine.

    With such a provider, kube-apiserver would never become ready, although it can read all other objects. An invalid
    configuration is returned unchanged, for kube-apiserver to reject.
    """
    with suppress(SpecError, TypeError):
        document = as_mapping(load_yaml(config.reveal(), where=_WHERE), where=_WHERE)
        is_changed = False
        entries = [as_mapping(entry, where=_WHERE) for entry in as_list(document.get("resources"), where=_WHERE)]
        for entry in entries:
            providers = as_list(entry.get("providers"), where=_WHERE)
            if (usable := [each for each in providers if not _is_unreachable_kms(each)]) != providers:
                entry["providers"] = usable or [{"identity": {}}]
                is_changed = True
        if is_changed:
            log.warning("the cluster's KMS plugin does not run on this machine, so its objects cannot be read")
            return Secret(json.dumps({**document, "resources": entries}))
    return config


def describe_config_error(output: str) -> str:
    """Summarize an error of kube-apiserver about its encryption configuration, or return "" for any other error."""
    if not _CONFIG_ERROR.search(output):
        return ""
    details = ", ".join(list(dict.fromkeys(_SAFE_DETAILS.findall(output)))[:6])
    return f"cannot load {_WHERE}{details and f' ({details})'}; the full message is hidden, because it can contain keys"


def _is_unreachable_kms(provider: object) -> bool:
    if (kms := as_mapping(provider, where=_WHERE).get("kms")) is None:
        return False
    address = str(as_mapping(kms, where=_WHERE).get("endpoint")).removeprefix("unix://")
    with suppress(OSError, ValueError):
        # kube-apiserver reads unix:///@name as an abstract socket, which has no file.
        if address.startswith("/@"):
            return address[1:] not in Path("/proc/net/unix").read_text(errors="replace").split()
        return not strict_paths.is_socket(Path(address))
    return True
