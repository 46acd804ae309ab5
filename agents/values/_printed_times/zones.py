"""Find the UTC offset of a printed time without guessing."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta, timezone

_UNIVERSAL = frozenset({"UTC", "GMT"})
#: Hours east of UTC for the abbreviations that have a single meaning in the IANA time zone database. It gives CST, CDT,
#: IST and PST several meanings. AST, BST, MST and SST are left out because they commonly mean Asian zones too.
OFFSET_HOURS = {
    "HST": -10, "AKST": -9, "AKDT": -8, "PDT": -7, "MDT": -6, "EST": -5, "EDT": -4,
    "WET": 0, "WEST": 1, "CET": 1, "CEST": 2, "EET": 2, "EEST": 3, "MSK": 3,
    "WAT": 1, "CAT": 2, "SAST": 2, "EAT": 3,
    "PKT": 5, "WIB": 7, "WITA": 8, "WIT": 9, "HKT": 8, "JST": 9, "KST": 9,
    "AWST": 8, "ACST": 9.5, "ACDT": 10.5, "AEST": 10, "AEDT": 11, "NZST": 12, "NZDT": 13,
}  # fmt: skip


def find_zone(wall_clock: datetime, *, offset: str, abbreviation: str) -> timezone:
    """Return the zone that an offset (+01:00) or else an abbreviation (CET) means. Either may be empty.

    Raises:
        ValueError: If the zone is missing or ambiguous, or the two contradict each other.
    """
    is_universal = abbreviation.upper() in _UNIVERSAL
    if offset:
        zone = _parse_offset(offset)
        if is_universal and zone != UTC:
            raise ValueError(f"{offset} contradicts {abbreviation}")
        return zone
    if is_universal:
        return UTC
    if not abbreviation:
        raise ValueError("it has no time zone")
    local = _list_local_offsets(wall_clock, abbreviation)
    if len(local) == 1:
        return timezone(local.pop())
    if not local and abbreviation in OFFSET_HOURS:
        return timezone(timedelta(hours=OFFSET_HOURS[abbreviation]))
    raise ValueError(f"the time zone {abbreviation} is ambiguous or unknown")


def _parse_offset(text: str) -> timezone:
    if text == "Z":
        return UTC
    digits = text[1:].replace(":", "")
    if int(digits[:2]) > 23:
        raise ValueError(f"{text} is not a UTC offset")
    distance = timedelta(hours=int(digits[:2]), minutes=int(digits[2:] or 0))
    return timezone(-distance if text.startswith("-") else distance)


def _list_local_offsets(wall_clock: datetime, abbreviation: str) -> set[timedelta]:
    """Return the offsets with which this machine would print that time and abbreviation.

    An hour occurs twice when daylight saving time ends, and one is skipped when it begins.
    """
    readings = (wall_clock.replace(fold=fold).astimezone() for fold in (0, 1))
    return {
        local.utcoffset() or timedelta()
        for local in readings
        if local.tzname() == abbreviation and local.replace(tzinfo=None) == wall_clock
    }
