"""The options of `build-flags`. `system/docs/test_c_guide.py` compiles a program with its output."""

import json
import shlex
from pathlib import Path

import pytest

from raftify_ffi._ffi.library import ABI_VERSION
from support.running.cli_runner import raftify_cli


def flags(directory, *options):
    done = raftify_cli(directory, "build-flags", *options)
    assert done.returncode == 0, done.stderr
    return shlex.split(done.stdout)


def test_the_default_is_the_flags_of_the_compiler_and_the_linker(tmp_path):
    (include,) = flags(tmp_path, "--cflags")
    assert {file.name for file in Path(include.removeprefix("-I")).iterdir()} == {"raftify.h", "raftify.hpp"}
    assert flags(tmp_path) == flags(tmp_path, "--cflags", "--libs") == [include, *flags(tmp_path, "--libs")]


def test_the_library_has_the_name_that_linked_programs_look_for(tmp_path):
    library = Path(raftify_cli(tmp_path, "build-flags", "--library").stdout.removesuffix("\n"))
    assert library.is_file()
    assert f".{ABI_VERSION}" in library.suffixes


def test_json_has_the_same_values(tmp_path):
    assert json.loads(raftify_cli(tmp_path, "build-flags", "-o", "json").stdout) == {"flags": flags(tmp_path)}
    library = json.loads(raftify_cli(tmp_path, "build-flags", "--library", "-o", "json").stdout)["library"]
    assert library in flags(tmp_path, "--libs")


def test_the_path_of_the_library_is_not_mixed_with_flags(tmp_path):
    done = raftify_cli(tmp_path, "build-flags", "--library", "--libs")
    assert (done.returncode, done.stdout) == (2, "")


@pytest.mark.parametrize(("name", "reason"), [("LIBRARY", "colons"), ("PACKAGE_DIR", "raftify.h is missing")])
def test_an_unusable_installation_prints_no_flags(tmp_path, monkeypatch, name, reason):
    monkeypatch.setattr(f"raftify_ffi.cli._build_flags.{name}", tmp_path / "a:b" / "raftify_ffi")
    done = raftify_cli(tmp_path, "build-flags")
    assert (done.returncode, done.stdout) == (1, "")
    assert reason in done.stderr
