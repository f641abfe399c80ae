"""The workflows, the version numbers and the changelog agree with the rest of the repository."""

import os
import re
import subprocess
from fnmatch import fnmatch

import pytest

from support.locations import ROOT
from support.plugins.skips import need

WORKFLOWS = {file.name: file.read_text() for file in ROOT.glob(".github/workflows/*.yml")}
MAKEFILES = "".join(file.read_text() for file in (ROOT / "Makefile", *ROOT.glob("tools/make/*.mk")))


def make_variable(name):
    return re.search(rf"^{name} := (.*)", MAKEFILES, re.MULTILINE)[1]


def release_job(name):
    return re.search(rf"^  {name}:\n(    .*\n)+", WORKFLOWS["release.yml"], re.MULTILINE)[0]


@pytest.mark.parametrize("name", sorted(WORKFLOWS))
def test_a_workflow_runs_targets_and_scripts_that_exist(name):
    targets = re.findall(r"run: make ([a-z-]+)", WORKFLOWS[name])
    scripts = re.findall(r" ((?:\.ci|packaging)/[\w.]+)", WORKFLOWS[name])
    assert targets or scripts
    assert [target for target in targets if f"\n{target}:" not in MAKEFILES] == []
    assert [script for script in scripts if not os.access(ROOT / script, os.X_OK)] == []


def test_the_gate_workflow_has_the_rust_whose_warnings_are_errors():
    assert f"image: rust:{make_variable('CLIPPY')}-" in WORKFLOWS["gate.yml"]


def test_the_workflows_use_version_3_of_setup_micromamba():
    assert set(re.findall(r"setup-micromamba@(\S+)", "".join(WORKFLOWS.values()))) == {"v3"}


def test_only_releases_are_pinned_to_the_rust_that_the_gate_tests():
    pinned = make_variable("RELEASE_RUST")
    assert f"RUSTUP_TOOLCHAIN: {pinned}\n" in release_job("build")
    assert f"image: rust:{pinned}-" in WORKFLOWS["gate.yml"]
    assert list(ROOT.glob("rust-toolchain*")) == []


def test_a_release_refuses_another_version_of_rust():
    need("rustc")
    check = ROOT / "packaging/check_rust.sh"
    installed = subprocess.check_output([os.environ.get("RUSTC", "rustc"), "--version"], text=True).split()[1]
    assert subprocess.run([check, installed]).returncode == 0

    done = subprocess.run([check, "1.0.0"], capture_output=True, text=True)
    assert done.returncode == 1
    assert "RUSTUP_TOOLCHAIN=1.0.0" in done.stderr


def test_every_wheel_starts_on_its_own_platform_before_any_is_published():
    platforms = {
        "x86_64-unknown-linux-gnu": ("manylinux*_x86_64", "ubuntu-24.04"),
        "x86_64-unknown-linux-musl": ("musllinux*_x86_64", "ubuntu-24.04"),
        "aarch64-unknown-linux-gnu": ("manylinux*_aarch64", "ubuntu-24.04-arm"),
        "aarch64-unknown-linux-musl": ("musllinux*_aarch64", "ubuntu-24.04-arm"),
        "aarch64-apple-darwin": ("macosx*_arm64", "macos-15"),
    }
    released = (ROOT / "packaging/targets.txt").read_text().split()
    checked = re.findall(r'platform: "(.*)", runner: (\S+)', release_job("check-wheels"))
    assert set(checked) == {platforms[target] for target in released}
    assert "needs: [gate, check-wheels]" in release_job("publish")


@pytest.mark.parametrize(
    ("file", "job"),
    [
        ("raftify_ffi-1.2.0.tar.gz", "publish"),
        ("raftify_ffi-1.2.0-py3-none-macosx_11_0_arm64.whl", "publish"),
        ("raftify-1.2.0-aarch64-apple-darwin.tar.gz", "publish-c-archives"),
    ],
)
def test_each_built_file_reaches_only_the_job_that_publishes_it(file, job):
    uploads = re.findall(r"name: (.*)\n +path: dist/release/(.*)", release_job("build"))
    (artifact,) = [name for name, pattern in uploads if fnmatch(file, pattern)]
    assert f"name: {artifact}\n" in release_job(job)


def test_a_release_is_a_draft_until_it_has_its_archives():
    steps = re.findall(r"gh release (create|upload|edit) \S+ (\S+)", release_job("publish-c-archives"))
    assert steps == [("create", "--draft"), ("upload", "--clobber"), ("edit", "--draft=false")]


def test_a_manual_run_publishes_nothing():
    assert "if: github.event_name == 'push'\n" in release_job("publish")
    assert "needs: publish\n" in release_job("publish-c-archives")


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
        assert re.search(r"^Commit `\w+`", section, re.MULTILINE), section.splitlines()[0]
    assert f"Commit `{make_variable('PREVIOUS')}`" in sections[1]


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
