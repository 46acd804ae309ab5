"""Run the demo, and compare its output with the recording in the README. GOLDEN=write records it again."""

from __future__ import annotations

import os
import subprocess
import sys
import time

import pytest

from tests.examples.recording import draw_recording, read_recording
from tests.support.transcripts import ROOT, find_stale_lines

RECORDING = ROOT / "docs/images/demo.svg"


@pytest.mark.etcd
@pytest.mark.slow
@pytest.mark.transcript
@pytest.mark.timeout(600)
def test_demo_passes_and_prints_what_the_readme_shows() -> None:
    started = time.monotonic()
    with subprocess.Popen([sys.executable, "examples/demo.py"], cwd=ROOT, stdout=subprocess.PIPE, text=True) as demo:
        lines = [(0.0, "$ make demo"), *((time.monotonic() - started, line.rstrip()) for line in demo.stdout)]
    output = "\n".join(line for _, line in lines)
    assert demo.returncode == 0, output

    if os.environ.get("GOLDEN") == "write":
        # Each step is announced before it runs. The recording shows it once.
        RECORDING.write_text(draw_recording([(at, line) for at, line in lines if line and not line.endswith(" …")]))
    assert find_stale_lines(read_recording(RECORDING.read_text()), output) == []


def test_recording_keeps_markup_and_long_lines_and_shortens_pauses() -> None:
    line = " ✓ <a & b>" + " word" * 40

    svg = draw_recording([(0.5, "$ run"), (60.0, line)])

    assert [row.split() for row in read_recording(svg).splitlines()] == [["$", "run"], line.split()]
    assert "animation-duration: 1.5s" in svg
