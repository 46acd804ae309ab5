"""Format rows as a text table that fits the terminal. Only the terminal's width is read, and nothing is written."""

from __future__ import annotations

import os
import sys
from collections.abc import Collection, Sequence

from agents.cli.table_layout import NO_VALUE, Column, TableLayout, measure_width


def format_table(headers: Sequence[str], rows: Sequence[Sequence[object]], *, right: Collection[str] = ()) -> str:
    """Format rows as a table with headers and two spaces between columns.

    Columns named in `right` are right-aligned. None is shown as "–". The result has no trailing spaces and no final
    newline. Each row is one line, unless stdout is a terminal that is too narrow for it (see `table_layout`).
    """
    cells = _format_cells(rows)
    columns = _measure_columns(headers, cells, right)
    max_width = get_terminal_width()
    if max_width is not None and measure_width(columns) > max_width:
        columns, cells = _drop_empty_columns(columns, cells)
    layout = TableLayout(columns, max_width)
    return "\n".join([layout.format_header(), *(line for row in cells for line in layout.format_row(row))])


def choose_hidden_columns(
    headers: Sequence[str], rows: Sequence[Sequence[object]], *, optional: Sequence[str]
) -> list[str]:
    """Return as many of the first `optional` headers as must be left out for the table to fit the terminal."""
    max_width = get_terminal_width()
    if max_width is None:
        return []
    columns = _measure_columns(headers, _format_cells(rows), right=())
    hidden: list[str] = []
    for header in optional:
        if measure_width([column for column in columns if column.header not in hidden]) > max_width:
            hidden.append(header)
    return hidden


def get_terminal_width() -> int | None:
    """Return the width of the terminal on stdout, which COLUMNS overrides, or None if stdout is not a terminal."""
    try:
        width = os.get_terminal_size(sys.stdout.fileno()).columns
    except OSError, ValueError:
        return None
    override = os.environ.get("COLUMNS", "")
    if override.isdecimal():
        width = int(override)
    return width or None


def _drop_empty_columns(columns: list[Column], cells: list[list[str]]) -> tuple[list[Column], list[list[str]]]:
    used = [index for index in range(len(columns)) if any(row[index] for row in cells)]
    if not used:
        return columns, cells
    return [columns[index] for index in used], [[row[index] for index in used] for row in cells]


def _measure_columns(headers: Sequence[str], cells: Sequence[Sequence[str]], right: Collection[str]) -> list[Column]:
    return [
        Column(header=header, width=max(map(len, (header, *column))), is_right_aligned=header in right)
        for header, *column in zip(headers, *cells, strict=True)
    ]


def _format_cells(rows: Sequence[Sequence[object]]) -> list[list[str]]:
    return [[NO_VALUE if value is None else " ".join(str(value).split()) for value in row] for row in rows]
