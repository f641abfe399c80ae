"""Runs a release's README, guides and examples on the package that this Python has installed.

    python previous_release.py COMMIT [PYTEST OPTIONS]

Today's pages change together with the code, so they cannot show that a user's program has broken.
This takes the release's pages and examples from git, with the tests that run them, but without its library.
"""

import subprocess
import sys
import tempfile
from pathlib import Path

from raftify_ffi._ffi.library import library_path
from raftify_ffi._formats import NEWEST_FORMAT

ROOT = Path(__file__).resolve().parents[2]

#: Without these, a test can neither import nor compile the release's library.
LIBRARY_SOURCES = ["raftify_ffi", "_raftify_pytest.py", "engine", "capi", "sqlite", "interop"]

#: The release's tests that run a page or an example. pytest fails if one of them does not exist.
TESTS = [
    "flows/test_seed_program.py",
    "system/docs",
    "system/examples",
    "system/cli/test_operating.py",
    "system/client/test_blocking_client.py::test_the_programs_of_the_guide_do_what_it_says",
    "system/compat/test_raftify_py.py",
    "system/dbapi/test_local_reads.py::test_the_example_of_the_guide_needs_one_barrier",
    "system/dbapi/test_sqlalchemy.py::test_the_examples_of_the_guide_run",
    "system/dbapi/test_sqlalchemy_local_reads.py",
    "system/node/test_reconfigure.py::test_a_signal_makes_a_program_read_its_settings_again",
    "system/replicated/test_objects_format.py::test_the_program_of_the_guide_runs_as_it_is_shown",
    "system/sql/test_sqlite_nodes.py::test_the_blocks_of_the_page_work",
    "system/testing/test_testing_plugin.py::test_the_programs_of_the_pages_run_as_written",
    "unit/replicated/test_objects_format.py",
    "unit/replicated/test_table.py::test_the_example_of_the_guide_works",
    "unit/sql/test_sqlite_nodes.py::test_the_table_rebuild_of_the_page_keeps_child_rows",
]

OPTIONS = [
    *("-m", ""),  # the deep tests too
    *("-k", "not c_static"),  # it would compile the release's library; `c_shared` runs the same program
    "--ignore=tests/system/examples/test_benches.py",
]

#: Lines of the release's tests that assume more than its manual promises, or need an upgrade step, and their
#: replacements. Pages and examples stay as they are.
CORRECTIONS = {
    # A later release may know more library formats.
    "format 10; this release supports up to 9": (
        f"format {NEWEST_FORMAT + 1}; this release supports up to {NEWEST_FORMAT}"
    ),
    '["raftify", 10, {"version": 2}]': f'["raftify", {NEWEST_FORMAT + 1}, {{"version": 2}}]',
    # The upgrade step for a new cluster: start all of its voters.
    'wait_for_line("node 1 is waiting for a majority")': 'wait_for_line("node 1 is waiting for node 2")',
    'first.wait_for_line("waiting for a majority")': 'first.wait_for_line("node 1 is waiting for node 2")',
    "nodes.append((raft, raft.run()))\n        async with": (
        "nodes.append((raft, raft.run()))\n    for node_id, addr in peers.items():\n        async with"
    ),
    # After a rename, a node advises a marker. The test continues with the page's migration.
    '"def upgrade(" in refused.stderr': '"StoredAs(" in refused.stderr',
    # Private names may change.
    "from raftify_ffi._replicated.machine.machine import Machine": (
        "from raftify_ffi._deterministic.machine import DeterministicMachine as Machine"
    ),
}


def extract(commit: str, tree: Path) -> None:
    excluded = [f":(exclude){path}" for path in LIBRARY_SOURCES]
    archive = subprocess.check_output(["git", "archive", commit, "--", ".", *excluded], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", tree], input=archive, check=True)

    # The Dockerfile of a guide installs the wheel from here.
    (tree / "dist").symlink_to(ROOT / "dist")


def update_tests(tree: Path) -> None:
    for file in (tree / "tests").rglob("*.py"):
        source = file.read_text(encoding="utf-8")
        for old, new in CORRECTIONS.items():
            source = source.replace(old, new)
        file.write_text(source, encoding="utf-8")


def check_imported_package(tree: Path) -> None:
    """Exits unless a program in the release's tree imports the checkout's code, file for file."""
    program = "import raftify_ffi; print(*raftify_ffi.__path__)"
    package = Path(subprocess.check_output([sys.executable, "-c", program], cwd=tree, text=True).strip())

    sources = ROOT / "raftify_ffi"
    for source in sources.rglob("*.py"):
        if source.name == "_native.py":  # each build generates its own
            continue
        imported = package / source.relative_to(sources)
        if not imported.exists() or imported.read_bytes() != source.read_bytes():
            sys.exit(f"{imported} differs from the checkout; unset PYTHONPATH, and run make deep-previous")

    print(f"testing {package}, with {library_path()}", flush=True)


def main(commit: str, *options: str) -> int:
    with tempfile.TemporaryDirectory(prefix=f"raftify-{commit}-") as directory:
        tree = Path(directory)
        extract(commit, tree)
        update_tests(tree)
        check_imported_package(tree)

        tests = [f"tests/{test}" for test in TESTS]
        return subprocess.call([sys.executable, "-m", "pytest", *tests, *OPTIONS, *options], cwd=tree)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]) if sys.argv[1:] else __doc__)
