"""A pytest plugin that adapts SQLAlchemy's own test suites to the dialect. `run.py` loads it.

`differences.txt` lists the tests that pass on `sqlite3` and not here. They are skipped, with their reason.
"""

import re
from pathlib import Path

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--asyncio", action="store_true", help="test the dialect of create_async_engine")


@pytest.hookimpl(tryfirst=True)
def pytest_sessionstart(session: pytest.Session) -> None:
    # Imported here, because the suite's conftest.py chooses which copy of SQLAlchemy to use.
    import sqlalchemy.dialects.sqlite.provision  # noqa: F401
    from sqlalchemy.dialects import registry
    from sqlalchemy.testing import provision

    if session.config.getoption("--asyncio"):
        registry.register("sqlite.raftify", "raftify_ffi.dbapi._sqlalchemy", "AsyncRaftifyDialect")
    provision.post_configure_engine.for_db("sqlite")(lambda *_: None)  # the original attaches a second file


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    for line in Path(__file__).with_name("differences.txt").read_text(encoding="utf-8").splitlines():
        pattern, _, reason = line.partition("  # ")
        if re.search(pattern, item.nodeid):
            pytest.skip(f"differs from sqlite3: {reason}")
