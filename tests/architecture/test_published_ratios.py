"""`make bench` fails if a ratio is worse than the published one, and checks every published ratio."""

import pytest

from benchmarks.all import HERE, PROGRAMS
from benchmarks.published import PAGE, Figure, has_regressed, read_ratios


def test_every_published_ratio_is_checked_by_a_benchmark():
    sources = "".join((HERE / program).read_text() for program in PROGRAMS)

    assert set(read_ratios(PAGE.read_text())) == {figure for figure in Figure if f"Figure.{figure.name}" in sources}


@pytest.mark.parametrize(("factor", "verdict"), [(0.5, "ok"), (1.2, "ok"), (1.4, "REGRESSION"), (None, "NOT COMPARED")])
def test_only_a_clearly_worse_ratio_is_a_regression(capsys, factor, verdict):
    ratio = factor and factor * read_ratios(PAGE.read_text())[Figure.BACKUP]

    assert has_regressed(Figure.BACKUP, ratio) == (verdict == "REGRESSION")
    assert capsys.readouterr().out.startswith(f"{verdict}: Backup")
