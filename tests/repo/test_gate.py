"""`.ci/gate` continues after a failed part, but not past the word `then`."""

import os
import subprocess

import pytest

from support.locations import ROOT


@pytest.mark.parametrize(
    ("parts", "started", "exit_code"),
    [
        ("first then second", ["first", "second"], 0),
        ("failing first then second", ["failing", "first"], 1),
        ("first then failing second", ["first", "failing", "second"], 1),
    ],
)
def test_a_failure_stops_the_gate_at_the_next_then(tmp_path, parts, started, exit_code):
    make = tmp_path / "make"
    make.write_text('#!/bin/sh\necho "$2" >>"$0.log"\n[ "$2" != failing ]\n')
    make.chmod(0o755)
    done = subprocess.run([ROOT / ".ci/gate", *parts.split()], env={**os.environ, "MAKE": str(make)})
    assert done.returncode == exit_code
    assert (tmp_path / "make.log").read_text().split() == started
