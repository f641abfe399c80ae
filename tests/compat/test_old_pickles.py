"""Values that release 5ebaf16 has pickled still load, although their classes have moved to other modules."""

import pickle
import subprocess
import sys

import pytest
from locations import DATA

RECORDED = DATA / "pickles-5ebaf16.txt"
PICKLES = dict(line.split() for line in RECORDED.read_text().splitlines())


@pytest.mark.parametrize("name", PICKLES)
def test_a_pickle_loads_as_the_current_class(name):
    value = pickle.loads(bytes.fromhex(PICKLES[name]))
    assert (value if isinstance(value, type) else type(value)).__name__ == name


@pytest.mark.parametrize("name", ["Rows", "Entry"])
def test_a_pickle_loads_before_the_package_is_imported(name, tmp_path):
    program = f"import pickle; print(repr(pickle.loads(bytes.fromhex({PICKLES[name]!r}))))"
    loaded = subprocess.run([sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True, check=True)
    assert name in loaded.stdout
