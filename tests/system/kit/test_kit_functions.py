"""The functions that programs give to `raftify_ffi.kit`: plain ones where async ones belong, and the other way
round."""

import subprocess
import sys
from pathlib import Path


def test_the_modules_of_the_package_are_there_without_an_import_of_their_own(tmp_path: Path) -> None:
    code = "import raftify_ffi; print(raftify_ffi.kit.connect.__name__, hasattr(raftify_ffi, 'kits'))"
    done = subprocess.run([sys.executable, "-c", code], cwd=tmp_path, capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["connect", "False"]
