"""The environment `lowest` of `make py-test` has exactly the lower bounds that pyproject.toml declares."""

from __future__ import annotations

import re

from locations import ROOT
from packaging.version import Version


def test_every_declared_lower_bound_is_locked() -> None:
    project = (ROOT / "pyproject.toml").read_text(encoding="utf-8").partition("[project]")[2]
    bounds: dict[str, Version] = {}
    for name, bound in re.findall(r'"([\w-]+)(?:\[\w+])?>=([\d.]+)', project):
        # If two extras name a package, the higher bound applies.
        bounds[name] = max(Version(bound), bounds.get(name, Version("0")))
    assert {"cffi", "click", "msgspec", "rich"} <= bounds.keys()
    lock = (ROOT / "tests" / "requirements-lowest.txt").read_text(encoding="utf-8")
    locked = dict(re.findall(r"^([\w-]+)==(\S+)", lock, re.MULTILINE))
    assert {name: Version(locked[name]) for name in bounds} == bounds, "run `make lock UPGRADE=`"
