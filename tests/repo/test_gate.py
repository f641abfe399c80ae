"""`.ci/run` has every step of the gate. `.ci/gate` continues after a failed part, but not past the word `then`."""

import os
import re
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


def steps_of(target, makefile):
    """A target that only lists others stands for those."""
    rule = re.search(rf"^{target}: ([a-z -]+) ##.*\n(?!\t)", makefile, re.MULTILINE)
    return [step for one in rule[1].split() for step in steps_of(one, makefile)] if rule else [target]


def test_ci_runs_every_step_of_the_five_checks():
    makefile = (ROOT / "Makefile").read_text()
    checks = ["test", *re.findall(r"^([a-z-]+):.*## gate:", makefile, re.MULTILINE)]
    parts = re.search(r"^parts=\($(.*?)^\)", (ROOT / ".ci/run").read_text(), re.MULTILINE | re.DOTALL)[1]

    steps = {step for check in checks for step in steps_of(check, makefile)}
    assert len(checks) == 5 and {"py-types", "sim"} <= steps
    assert steps <= set(re.findall(r"[a-z-]+", re.sub("#.*", "", parts)))
