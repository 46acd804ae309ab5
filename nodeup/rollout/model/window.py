"""A maintenance window, outside which a rollout starts no node.

The operator's machine converts the window into absolute times. A coordinator therefore needs no time zone database, and
cannot disagree with the plan.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, tzinfo
from itertools import groupby

from agents.errors import SpecError

#: The period for which openings are computed. A rollout that is unfinished after this period stops.
HORIZON = timedelta(days=91)
_MINUTE = timedelta(minutes=1)
_MINUTES_PER_DAY = 24 * 60
_DAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_TIME = r"(?:[01]?[0-9]|2[0-3]):[0-5][0-9]"
_SYNTAX = re.compile(rf"(?:(?P<days>\S+) )?(?P<start>{_TIME})-(?P<end>{_TIME}|24:00) (?P<zone>\S+)")


@dataclass(frozen=True, slots=True, kw_only=True)
class Opening:
    """A period in which the window is open. It does not include its end."""

    start: datetime
    end: datetime
    #: The start in the window's time zone, such as "Sat 2027-01-02 02:00 CET".
    label: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Window:
    """A window as the operator wrote it, and its openings in order."""

    text: str
    openings: tuple[Opening, ...]

    def find_opening(self, now: datetime) -> Opening | None:
        """Return the current or next opening, or None if the last one has passed."""
        return next((opening for opening in self.openings if now < opening.end), None)

    def is_open(self, now: datetime) -> bool:
        """Return True if a node may start at this time."""
        return any(opening.start <= now < opening.end for opening in self.openings)


def parse_window(text: str, now: datetime) -> Window:
    """Parse "[DAYS] HH:MM-HH:MM ZONE". The days are those on which the window opens, so it may end on the next one.

    Raises:
        SpecError: If the text is invalid or ambiguous.
    """
    text = re.sub(" ?([-,]) ?", r"\1", " ".join(text.replace("\N{EN DASH}", "-").split()))
    if not (parts := _SYNTAX.fullmatch(text)):
        raise _build_error(f"expected days, two 24-hour times and a time zone, found {text!r}")
    start, end = (int(time[:-3]) * 60 + int(time[-2:]) for time in parts.group("start", "end"))
    if start == end:
        raise _build_error("it starts and ends at the same time; a whole day is 00:00-24:00")
    minutes = {
        (day * _MINUTES_PER_DAY + minute) % (len(_DAYS) * _MINUTES_PER_DAY)
        for day in _parse_days(parts["days"] or "mon-sun")
        for minute in range(start, end if start < end else end + _MINUTES_PER_DAY)
    }
    return Window(text=text, openings=tuple(_list_openings(minutes, _load_zone(parts["zone"]), now)))


def _list_openings(minutes_of_week: Collection[int], zone: tzinfo, now: datetime) -> Iterator[Opening]:
    """Read the zone's wall clock once a minute, which also covers the times that daylight saving skips or repeats."""

    def is_inside(time: datetime) -> bool:
        local = time.astimezone(zone)
        return local.weekday() * _MINUTES_PER_DAY + local.hour * 60 + local.minute in minutes_of_week

    first = now.astimezone(UTC).replace(second=0, microsecond=0)
    for is_open, run in groupby((first + step * _MINUTE for step in range(HORIZON // _MINUTE)), is_inside):
        if is_open:
            times = list(run)
            yield Opening(start=times[0], end=times[-1] + _MINUTE, label=f"{times[0].astimezone(zone):%a %F %H:%M %Z}")


def _parse_days(text: str) -> Iterator[int]:
    numbers = {name: number for number, day in enumerate(_DAYS) for name in (day, day[:3])}
    for item in text.split(","):
        names = item.lower().split("-", 1)
        if not numbers.keys() >= set(names):
            raise _build_error(f"{item!r} is not a day of the week or a range of days")
        first = numbers[names[0]]
        last = numbers[names[-1]]
        yield from range(first, first + (last - first) % len(_DAYS) + 1)


def _load_zone(name: str) -> tzinfo:
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

    if name.upper() == "UTC":
        return UTC
    # The database has some abbreviations, but EST, for example, is an hour off New York's time all summer.
    if "/" not in name:
        raise _build_error(f"the time zone must be UTC or an IANA name with a region, found {name!r}")
    try:
        return ZoneInfo(name)
    except ZoneInfoNotFoundError, ValueError, OSError:
        raise _build_error(f"this machine's time zone database (package tzdata) does not have {name!r}") from None


def _build_error(cause: str) -> SpecError:
    return SpecError(
        f"invalid --window: {cause}",
        code="usage",
        hint="for example, use --window 'Sat 02:00-05:00 Europe/Berlin' or --window 'Mon-Fri 22:00-04:00 UTC'",
    )
