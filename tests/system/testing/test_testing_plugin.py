"""The pytest plugin in projects of users, each in a pytest of its own."""

import importlib.metadata
import sys
from pathlib import Path

import pytest

import raftify_ffi
from support.locations import ROOT
from support.restarts.recipe import Page
from support.running.doc_examples import blocks
from support.running.processes import run_command

GUIDE = Page("docs/guides/deterministic-classes.md")
ACCOUNTS = GUIDE.code("save accounts.py")

#: The start of pytest with the package that this test runs on. A source tree has no entry point by
#: which pytest finds the plugin.
START = """
import sys
sys.path.insert(0, {package!r})
import pytest
sys.exit(pytest.main([*{plugin!r}, *sys.argv[1:]]))
"""


def run_pytest(directory: Path, *arguments: str) -> tuple[int, str]:
    is_found = any(point.value == "_raftify_pytest" for point in importlib.metadata.entry_points(group="pytest11"))
    package = str(Path(raftify_ffi.__file__).parent.parent)
    start = START.format(package=package, plugin=[] if is_found else ["-p", "_raftify_pytest"])
    done = run_command([sys.executable, "-c", start, "-p", "no:cacheprovider", *arguments], directory)
    return done.returncode, done.stdout + done.stderr


def test_the_programs_of_the_pages_run_as_written(tmp_path: Path) -> None:
    pytest.importorskip("pytest_asyncio")
    (tmp_path / "accounts.py").write_text(ACCOUNTS)
    (tmp_path / "desk.py").write_text(Page("docs/classes.md").code("save desk.py"))

    shown = [block for block in blocks(ROOT / "docs" / "testing.md") if block.language == "py"]
    shown += [block for block in blocks(GUIDE.path) if block.directive == "save test_check.py"]
    for block in shown:
        (tmp_path / block.directive.removeprefix("save ")).write_text(block.text)
    code, text = run_pytest(tmp_path, "-o", "asyncio_mode=auto")
    assert code == 0 and f"{len(shown)} passed" in text, text


def test_a_project_that_does_not_use_it_imports_nothing_of_the_package(tmp_path: Path) -> None:
    (tmp_path / "test_other.py").write_text(
        "import sys\n"
        "def test_other():\n"
        "    assert '_raftify_pytest' in sys.modules\n"
        "    assert not {'raftify_ffi', 'pytest_asyncio', 'asyncio'} & set(sys.modules)\n"
    )
    # These plugins import asyncio themselves.
    code, text = run_pytest(tmp_path, "-p", "no:asyncio", "-p", "no:anyio", "-p", "no:debugging", "-p", "no:unittest")
    assert code == 0 and "1 passed" in text, text


@pytest.mark.deep
def test_a_project_that_runs_its_async_tests_by_itself_gets_clusters_too(tmp_path: Path) -> None:
    (tmp_path / "accounts.py").write_text(ACCOUNTS)
    (tmp_path / "conftest.py").write_text("""
import asyncio, inspect
import pytest

@pytest.fixture
def event_loop():
    loop = asyncio.new_event_loop()
    yield loop
    assert not asyncio.all_tasks(loop)
    loop.close()

@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    if inspect.iscoroutinefunction(pyfuncitem.obj):
        arguments = {name: pyfuncitem.funcargs[name] for name in pyfuncitem._fixtureinfo.argnames}
        pyfuncitem.funcargs["event_loop"].run_until_complete(pyfuncitem.obj(**arguments))
        return True
""")
    (tmp_path / "test_accounts.py").write_text("""
import asyncio
from accounts import Accounts

async def test_own_loop(event_loop, raft_cluster):
    assert asyncio.get_running_loop() is event_loop
    cluster = await raft_cluster(Accounts)
    assert await cluster.call(Accounts.deposit, "ann", 5) == 5

def test_plain(raft_cluster):
    pass
""")
    code, text = run_pytest(tmp_path, "-p", "no:asyncio")
    assert code == 1 and "1 passed, 1 error" in text, text
    assert "requires an `async def` test; otherwise use raftify_ffi.testing.Cluster" in text


@pytest.mark.deep
def test_clusters_end_on_the_loop_of_the_test_whatever_its_scope(tmp_path: Path) -> None:
    pytest.importorskip("pytest_asyncio")
    (tmp_path / "accounts.py").write_text(ACCOUNTS)
    (tmp_path / "test_accounts.py").write_text("""
import asyncio
import pytest
import pytest_asyncio
from accounts import Accounts

@pytest_asyncio.fixture(loop_scope="module")
async def cluster(raft_cluster):
    return await raft_cluster(Accounts, nodes=1)

@pytest.mark.asyncio(loop_scope="module")
class TestAccounts:
    async def test_first(self, cluster):
        assert await cluster.call(Accounts.deposit, "ann", 5) == 5

    async def test_second(self, cluster):
        assert len(asyncio.all_tasks()) > 1  # those of the node
        assert await cluster.call(Accounts.total) == 0

    async def test_third(self):
        assert len(asyncio.all_tasks()) == 1
""")
    code, text = run_pytest(tmp_path)
    assert code == 0 and "3 passed" in text, text
