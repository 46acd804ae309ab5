"""Format byte sizes for display. No I/O."""

from __future__ import annotations

_UNITS = ("B", "K", "M", "G", "T", "P")


def format_size(size_bytes: int) -> str:
    """Format a size with two or three digits and a binary unit: 0B, 873B, 4.2K, 14M, 1.1G."""
    value = float(size_bytes)
    unit = 0
    while value >= 1000 and unit < len(_UNITS) - 1:
        value = value / 1024
        unit = unit + 1
    digits = f"{value:.1f}" if unit and value < 9.95 else f"{value:.0f}"
    return f"{digits}{_UNITS[unit]}"
