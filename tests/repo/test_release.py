"""The workflows, the version numbers and the changelog agree with the rest of the repository."""

import re
import subprocess

import pytest

from support.locations import ROOT

WORKFLOWS = {file.name: file.read_text() for file in ROOT.glob(".github/workflows/*.yml")}
MAKEFILES = "".join(file.read_text() for file in (ROOT / "Makefile", *ROOT.glob("tools/make/*.mk")))


def make_variable(name):
    return re.search(rf"^{name} := (.*)", MAKEFILES, re.MULTILINE)[1]


@pytest.mark.parametrize("name", sorted(WORKFLOWS))
def test_a_workflow_runs_only_our_own_targets(name):
    allowed = {".ci/run", *(f"make {target}" for target in re.findall(r"^([a-z-]+):", MAKEFILES, re.MULTILINE))}
    commands = {re.sub(r" [A-Z]+=\S+", "", command) for command in re.findall(r"\brun: (.*)", WORKFLOWS[name])}
    assert commands and commands <= allowed


def test_the_gate_workflow_has_the_rust_whose_warnings_are_errors():
    assert f"image: rust:{make_variable('CLIPPY')}-" in WORKFLOWS["gate.yml"]


def test_the_directories_that_dependabot_watches_have_lock_files():
    lists = re.findall(r"directories: \[(.*)\]", (ROOT / ".github/dependabot.yml").read_text())
    for directories, lock in zip(lists, ["Cargo.lock", "requirements.txt"], strict=True):
        assert [one for one in directories.split(", ") if not (ROOT / one[1:] / lock).is_file()] == []


def test_every_copy_of_the_version_is_the_same():
    patterns = {
        "pyproject.toml": r'\nversion = "(.*)"',
        "Cargo.toml": r'\nversion = "(.*)"',
        "Cargo.lock": r'"raftify-engine"\nversion = "(.*)"',
        "fuzz/Cargo.lock": r'"raftify-engine"\nversion = "(.*)"',
        "capi/tests/abi/arguments.rs": r'\(c"(.*)", RAFTIFY_ABI_VERSION',
        "examples/README.md": r"raftify-([\d.]+)-x86_64",
        "CHANGELOG.md": r"\n## ([\d.]+)",
    }
    versions = {name: re.search(pattern, (ROOT / name).read_text())[1] for name, pattern in patterns.items()}
    assert versions == dict.fromkeys(patterns, versions["pyproject.toml"])


def test_each_release_has_a_date_and_the_commit_that_upgrades_are_tested_from():
    sections = (ROOT / "CHANGELOG.md").read_text().split("\n## ")[1:]
    for section in sections:
        assert re.match(r"(Unreleased|[\d.]+ - \d{4}-\d\d-\d\d)\n", section)
    # The first section is unreleased, or belongs to this commit, which cannot contain its own hash.
    for section in sections[1:]:
        commit = re.search(r"^Commit `(\w+)`", section, re.MULTILINE)
        assert commit and commit[1] in make_variable("OLDER").split(), section.splitlines()[0]


@pytest.mark.parametrize(
    ("tag", "python_version", "heading", "complaint"),
    [
        ("v1.2.0", "1.2.0", "1.2.0 - 2030-01-31", ""),
        ("", "1.2.0", "1.2.0 - 2030-01-31", "TAG=v1.2.0"),
        ("v1.3.0", "1.2.0", "1.2.0 - 2030-01-31", "Cargo.toml has version 1.2.0"),
        ("v1.2.0", "1.1.0", "1.2.0 - 2030-01-31", "pyproject.toml has version 1.1.0"),
        ("v1.2.0", "1.2.0", "1.2.0", "CHANGELOG.md"),
        ("v1.2.0", "1.2.0", "Unreleased\n\n## 1.2.0 - 2030-01-31", "CHANGELOG.md"),
    ],
)
def test_a_tag_must_match_the_version_and_the_changelog(tmp_path, tag, python_version, heading, complaint):
    (tmp_path / "Cargo.toml").write_text('version = "1.2.0"\n')
    (tmp_path / "pyproject.toml").write_text(f'version = "{python_version}"\n')
    (tmp_path / "CHANGELOG.md").write_text(f"# Changelog\n\n## {heading}\n")
    done = subprocess.run([ROOT / "packaging/check_tag.sh", tag], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == (1 if complaint else 0)
    assert complaint in done.stderr
