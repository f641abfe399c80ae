"""The environment `lowest` of `make py-test` has exactly the lower bounds that pyproject.toml declares, and they are
high enough."""

import dataclasses
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import msgspec
from packaging.version import Version

from support.locations import ROOT


def test_every_declared_lower_bound_is_locked() -> None:
    project = (ROOT / "pyproject.toml").read_text(encoding="utf-8").partition("[project]")[2]
    project = project.partition("[dependency-groups]")[0]
    bounds: dict[str, Version] = {}
    for name, bound in re.findall(r'"([\w-]+)(?:\[\w+])?>=([\d.]+)', project):
        # If two extras name a package, the higher bound applies.
        bounds[name] = max(Version(bound), bounds.get(name, Version("0")))
    assert {"cffi", "click", "msgspec", "rich"} <= bounds.keys()
    lock = (ROOT / "tests" / "requirements-lowest.txt").read_text(encoding="utf-8")
    locked = dict(re.findall(r"^([\w-]+)==(\S+)", lock, re.MULTILINE))
    assert {name: Version(locked[name]) for name in bounds} == bounds, "run `make lock UPGRADE=`"


def test_msgspec_decodes_a_type_that_another_thread_is_still_inspecting():
    """Statuses, events and users' types are decoded on several threads. Here msgspec 0.22 crashes."""
    outer = dataclasses.make_dataclass("Outer", [("inner", _Inspected), ("number", int)])
    decode = partial(msgspec.json.decode, b'{"number": 1, "inner": {"field": 2}}', type=outer)
    with ThreadPoolExecutor(1) as threads:
        first = threads.submit(decode)
        _inspecting.wait()
        second = decode()
        _decoded.set()
    assert first.result() == second == outer(_Inspected(2), 1)


_inspecting, _decoded = threading.Event(), threading.Event()


def _int_after_a_pause():
    if not _inspecting.is_set():
        _inspecting.set()
        _decoded.wait(1)  # a version that uses a lock makes the other thread wait
    return int


@dataclasses.dataclass
class _Inspected:
    field: _int_after_a_pause()
