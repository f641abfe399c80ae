"""Values that earlier releases have pickled still load, although their classes have moved or gained attributes."""

import subprocess
import sys

import pytest

from support.locations import DATA

RECORDED = DATA / "pickles-5ebaf16.txt"
PICKLES = dict(line.split() for line in RECORDED.read_text().splitlines())


@pytest.mark.parametrize("name", ["Rows", "Entry"])
def test_a_pickle_loads_before_the_package_is_imported(name, tmp_path):
    # The module of `Rows` in release 0.3.0 belongs to a package that no longer exists.
    for data in filter(None, (bytes.fromhex(PICKLES[name]), recorded("57dec56").get(f"raftify_ffi.kit.{name}"))):
        command = [sys.executable, "-c", f"import pickle; value = pickle.loads({data!r}); print(value, type(value))"]
        assert name in subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True).stdout


def recorded(commit):
    lines = (DATA / "pickles" / f"{commit}.txt").read_text().splitlines()
    return {name: bytes.fromhex(data) for name, data in map(str.split, lines)}
