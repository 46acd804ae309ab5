"""Extract human-readable messages from etcd's JSON log lines. No I/O."""

from __future__ import annotations

from collections.abc import Sequence

from agents.codec.documents import parse_json
from agents.host.exit_reason import find_go_panic

#: A removed member logs this error and stops its server. The exit status and the errors that follow depend on the
#: version and on a race between the server and its listeners.
_REMOVED = "the member has been permanently removed from the cluster"


def find_exit_reason(lines: Sequence[str]) -> str:
    """Return the reason why etcd exited, based on the last lines of its log.

    The reason is the member's removal or the panic message if there is one, otherwise the last message that is more
    than information. An empty log gives "".
    """
    if any(_REMOVED in line for line in lines):
        return _REMOVED
    problems = [line for line in lines if '"level":"info"' not in line] or lines
    return find_go_panic("\n".join(lines)) or (extract_log_message(problems[-1]) if problems else "")


def extract_log_message(line: str) -> str:
    """Return the `msg` and `error` fields of a JSON log line, or the line itself if it has neither."""
    try:
        document = parse_json(line)
        return ": ".join(str(document[key]) for key in ("msg", "error") if document.get(key)) or line
    except ValueError, AttributeError:
        return line
