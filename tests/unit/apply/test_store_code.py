"""A store's id changes with the code that it may run, and not with its data or its location."""

import sys
from pathlib import Path
from types import ModuleType

import pytest

from raftify_ffi._apply.store_code import store_code_id

HELPERS = """
import functools

REOPEN = False

def save(row):
    return "saved"

@functools.lru_cache
def lookup(key):
    return "cached"

def unused():
    return "unused"
"""

STORE = """
import shop_helpers

NODE_ID = 1
is_stopping = False

def logged(function):
    return lambda *arguments: function(*arguments)

def export(close=True):
    return "exported", shop_helpers.REOPEN, is_stopping, NODE_ID

HANDLERS = {"export": export}

class Archive:
    def add(self):
        return "archived"

archive = Archive()

class Driver:
    def open(self):
        return "opened"

class Pool:
    def __init__(self, driver):
        self.driver = driver

    def connect(self):
        return "connected"

class Base:
    POOLED = False

    @staticmethod
    def check(data):
        return data in {"a", "b", "checked"}

class Store(Base):
    def __init__(self, pool):
        self.pool = pool
        self.rows = [NODE_ID]

    @logged
    def apply(self, data):
        archive.add(HANDLERS[shop_helpers.lookup(data)]())
        return [shop_helpers.save(row) for row in "applied"]

store = Store(Pool(Driver()))
"""


def id_after(monkeypatch, old="", new="", directory="/srv"):
    for name, source in (("shop_helpers", HELPERS), ("shop_store", STORE)):
        module = ModuleType(name)
        module.__file__ = f"{directory}/{name}.py"
        monkeypatch.setitem(sys.modules, name, module)
        exec(compile(source.replace(old, new), module.__file__, "exec"), vars(module))
    return store_code_id(module.store)


@pytest.mark.parametrize(
    "edited", ["applied", "saved", "connected", "checked", "cached", "exported", "archived", "opened"]
)
def test_an_edit_of_code_that_the_store_uses_changes_the_id(monkeypatch, edited):
    assert id_after(monkeypatch, f'"{edited}"', '"fixed"') != id_after(monkeypatch)


@pytest.mark.parametrize("flag", ["close=", "REOPEN = ", "POOLED = "])
def test_a_changed_flag_changes_the_id(monkeypatch, flag):
    assert id_after(monkeypatch, flag, f"{flag}not ") != id_after(monkeypatch)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("NODE_ID = 1", "NODE_ID = 2"),
        ("is_stopping = False", "is_stopping = True"),
        ('"unused"', '"edited"'),
        ("class Pool", "# moved\nclass Pool"),
    ],
)
def test_data_paths_and_other_code_do_not_change_the_id(monkeypatch, old, new):
    assert id_after(monkeypatch, old, new, directory="/opt") == id_after(monkeypatch)


def test_a_lazy_proxy_is_not_evaluated():
    class Proxy:
        def __getattribute__(self, name):
            raise AssertionError(name)

    class Store:
        def __init__(self):
            self.settings = Proxy()

    assert store_code_id(Store()) == store_code_id(Store())


def test_objects_that_cannot_be_inspected_are_skipped(monkeypatch):
    class Comparable(type):
        def __eq__(cls, other):
            return cls is other

    class Model(metaclass=Comparable):
        pass

    class Proxy:
        __module__ = property(lambda self: "shop_store")

        @property
        def __dict__(self):
            raise RuntimeError("no request is active")

    plugin = ModuleType("shop_plugin")
    plugin.__file__ = Path("/srv/shop_plugin.py")
    exec("def hook(): pass", vars(plugin))

    class Store:
        def __init__(self, *parts):
            self.parts = parts
            self.first = parts[0]

    for part in (Model(), plugin.hook, Proxy()):
        assert store_code_id(Store(part)) != store_code_id(Proxy())
