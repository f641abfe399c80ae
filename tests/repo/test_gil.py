"""A C function that blocked while it held the GIL would stop the whole application."""

import re

from support.locations import ROOT


def test_only_functions_that_never_block_keep_the_gil():
    sources = "".join(path.read_text() for path in (ROOT / "raftify_ffi").rglob("*.py"))
    names = re.findall(r"keeping_gil\(lib\.(\w+)\)", sources)
    header = (ROOT / "include/raftify.h").read_text()

    assert names
    for name in names:
        declaration = re.search(rf"^\w+ {name}\(", header, re.MULTILINE)
        comment = header[: declaration.start()].rpartition("/*")[2]
        assert re.search(r"Blocks:[\s*]+no\.", comment), name
