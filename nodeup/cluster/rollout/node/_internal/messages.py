"""Shorten errors and log lines to the status message of a task, and remove secrets from them. No I/O."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress

from agents.codec.documents import load_yaml
from agents.errors import SpecError
from agents.redaction import is_credential_name, redact
from nodeup.bootstrap.messages import NodeConfig

#: The status is an annotation, which every client that watches Nodes receives.
MAX_MESSAGE_LENGTH = 500
_MAX_DETAIL_LINES = 100
_MAX_DETAIL_LENGTH = 2000
#: The header of a klog line: severity, date, time, thread, file and line.
_KLOG_HEADER = re.compile(r"^[IWEF]\d{4} [\d:.]+ +\d+ \S+\] ")
_ERROR_LINE = re.compile(
    r"^[EF]\d{4} |^(error|panic|fatal)\b|level=(error|fatal)|^\w+: (failed|invalid)", re.IGNORECASE
)
#: The text that `nodeup.resources.unit.format_log_suffix` puts before log lines.
_LOG_SUFFIX = "; last log lines: "
#: The step counts that `nodeup.run.loop.select_primary_error` appends to an error.
_RUN_SUMMARY = re.compile(r"; \d+ changes?(, \d+ \w+)* in [\d.]+ s$")
_SECRET_FIELDS = ("content", "manifest", "password")
#: A long base64 or hexadecimal word, which an error may quote without the rest of its line.
_KEY_LIKE_WORD = re.compile(rb"[A-Za-z0-9+/]{32,}|[A-Za-z0-9+/]{16,}==")


def append_log_cause(problem: str, lines: Sequence[str]) -> str:
    """Return a problem followed by the last error among a component's log lines, if there is one."""
    line = next((line for line in reversed(lines) if _ERROR_LINE.search(line)), "")
    return f"{problem}: {_KLOG_HEADER.sub('', line)}" if line else problem


def summarize_apply_error(stderr: str) -> str:
    """Return the cause of a failed `nodeup apply` from its output, or "" if it printed no error."""
    _, found, rest = f"\n{stderr}".rpartition("\nerror: ")
    if not found:
        return ""
    message = _RUN_SUMMARY.sub("", " ".join(rest.partition("\nhint: ")[0].split()))
    problem, _, log_text = message.partition(_LOG_SUFFIX)
    lines = log_text.split(" | ")
    summary = append_log_cause(problem, lines)
    return f"{problem}: {lines[-1]}" if log_text and summary == problem else summary


def list_secrets(config: NodeConfig) -> set[bytes]:
    """Return the values that a report must not quote, and the keys within them, because etcd stores reports."""
    found = {secret.reveal() for secret in config.secrets.values()}
    for content in (config.content, *config.manifests.values()):
        with suppress(SpecError):
            found.update(_iter_secret_fields(load_yaml(content, where="configuration")))
    return found.union(*map(_KEY_LIKE_WORD.findall, found))


def sanitize_message(text: str, secrets: Collection[bytes]) -> str:
    """Return a single line without secrets. A long message loses its middle, because both ends matter."""
    return shorten_middle(_redact(text, secrets), MAX_MESSAGE_LENGTH, tail=MAX_MESSAGE_LENGTH // 4)


def shorten_middle(text: str, limit: int, *, tail: int) -> str:
    """Return a single line of at most `limit` characters that keeps the last `tail` ones."""
    line = " ".join(text.split())
    return line if len(line) <= limit else f"{line[: limit - tail - 1]}…{line[-tail:]}"


def sanitize_details(lines: Sequence[str], secrets: Collection[bytes]) -> tuple[str, ...]:
    """Return the lines without secrets, limited to a size that fits into the task's result."""
    # The lines are joined first, because a private key spans several of them.
    clean = _redact("\n".join(lines), secrets).splitlines()
    return tuple(line[:_MAX_DETAIL_LENGTH] for line in clean[-_MAX_DETAIL_LINES:])


def _iter_secret_fields(value: object) -> Iterator[bytes]:
    """Yield the text of file assets and hooks, passwords, and the credentials among environment variables."""
    if isinstance(value, dict):
        for name, item in (*value.items(), (value.get("name"), value.get("value"))):
            if not isinstance(item, str):
                yield from _iter_secret_fields(item)
            elif name in _SECRET_FIELDS or (str(name).isupper() and is_credential_name(str(name))):
                yield item.encode(errors="replace")
    elif isinstance(value, list):
        for item in value:
            yield from _iter_secret_fields(item)


def _redact(text: str, secrets: Collection[bytes]) -> str:
    return redact(text.encode(errors="replace"), secrets).decode(errors="replace")
