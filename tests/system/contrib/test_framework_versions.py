"""An adapter names the cause if its framework is missing or has an unsupported version."""

import importlib
import importlib.util
import re
import sys
from types import ModuleType

import cryptography
import django
import pytest
from django.core.exceptions import ImproperlyConfigured

from raftify_ffi import InvalidConfig
from raftify_ffi._archive.catalog import open_destination
from raftify_ffi._util.frameworks import SUPPORTED
from raftify_ffi.cli._certificates import tls_init
from raftify_ffi.cli._exit import CliError
from support.locations import ROOT

#: For each framework, an adapter and a module that it imports from the framework or through one of its own.
ADAPTERS = {
    "apscheduler": ("raftify_ffi.contrib.apscheduler", "raftify_ffi.contrib.apscheduler._store"),
    "celery": ("raftify_ffi.contrib.celery", "kombu.transport"),
    "django": ("raftify_ffi.contrib.django.db", "raftify_ffi.contrib.django.db._functions"),
    "limits": ("raftify_ffi.contrib.limits", "limits.storage.base"),
    "sqlalchemy": ("raftify_ffi.dbapi._sqlalchemy", "sqlalchemy.util"),
}


def import_again(name):
    """Runs a module's code in a new module object, and returns its names."""
    spec = importlib.util.spec_from_file_location(name, importlib.import_module(name).__file__)
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return vars(module)


@pytest.mark.parametrize("framework", SUPPORTED)
def test_an_import_that_fails_names_the_framework(monkeypatch, framework):
    (adapter, needed), (name, oldest, too_new) = ADAPTERS[framework], SUPPORTED[framework]
    importlib.import_module(adapter)
    monkeypatch.setitem(sys.modules, needed, ModuleType(needed))
    for version in filter(None, ["1.4.54", too_new and f"{too_new}.0.0a6"]):
        monkeypatch.setattr(sys.modules[framework], "__version__", version)
        with pytest.raises(ImportError, match=f"requires {name} {oldest} or later.* but {name} {version} is installed"):
            import_again(adapter)
    monkeypatch.setitem(sys.modules, framework, None)
    with pytest.raises(ModuleNotFoundError, match=f"requires {name}; install it with `pip install '{framework}"):
        import_again(adapter)


def test_the_cache_of_an_old_django_warns_and_its_database_raises(monkeypatch, caplog):
    importlib.import_module("raftify_ffi.contrib.django.db")
    monkeypatch.setattr(django, "__version__", "4.2.30")
    monkeypatch.setattr(django, "VERSION", (4, 2, 30, "final", 0))
    problem = "requires Django 5.2 or later, but Django 4.2.30 is installed"
    assert "RaftifyCache" in import_again("raftify_ffi.contrib.django")
    assert problem in caplog.text
    with pytest.raises(ImproperlyConfigured, match=problem):
        import_again("raftify_ffi.contrib.django.db.base")


def test_tls_init_names_an_old_cryptography(monkeypatch, tmp_path):
    monkeypatch.setattr(cryptography, "__version__", "38.0.4")
    with pytest.raises(CliError, match=r"requires cryptography 42 or later, but 38\.0\.4 is installed"):
        tls_init.callback(str(tmp_path), ("ann=localhost",), (), 1, None)


def test_tls_init_advises_installing_cryptography(monkeypatch, tmp_path):
    monkeypatch.setitem(sys.modules, "cryptography", None)
    with pytest.raises(CliError, match="pip install 'cryptography>="):
        tls_init.callback(str(tmp_path), ("ann=localhost",), (), 1, None)


def test_an_archive_in_s3_advises_installing_obstore(monkeypatch):
    monkeypatch.setitem(sys.modules, "obstore", None)
    with pytest.raises(InvalidConfig, match="pip install 'obstore>="):
        open_destination("s3://bucket/prefix")


def test_the_supported_versions_are_those_of_the_extras():
    declared = (ROOT / "pyproject.toml").read_text(encoding="utf-8")
    for extra, (_, *versions) in SUPPORTED.items():
        assert list(re.search(rf'(?m)^{extra} = \["[^>]+>=([\d.]+),?<?(\d*)"]', declared).groups()) == versions
