"""A command that needs an optional package says how to install it."""

import sys

import pytest

from raftify_ffi import InvalidConfig
from raftify_ffi._archive.catalog import open_destination
from raftify_ffi.cli._certificates import tls_init
from raftify_ffi.cli._exit import CliError


def test_tls_init_advises_installing_cryptography(monkeypatch, tmp_path):
    monkeypatch.setitem(sys.modules, "cryptography", None)
    with pytest.raises(CliError, match="pip install cryptography"):
        tls_init.callback(str(tmp_path), ("ann=localhost",), (), 1, None)


def test_an_archive_in_s3_advises_installing_obstore(monkeypatch):
    monkeypatch.setitem(sys.modules, "obstore", None)
    with pytest.raises(InvalidConfig, match="pip install obstore"):
        open_destination("s3://bucket/prefix")
