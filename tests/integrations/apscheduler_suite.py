"""APScheduler's tests for every job store, with `RaftifyJobStore` as the only store. See web_suites.py."""

import inspect
import os

import pytest
from tests.test_jobstores import create_add_job  # noqa: F401

from raftify_ffi.contrib.apscheduler import RaftifyJobStore
from tests import test_jobstores
from tests.conftest import create_job, job_defaults, timezone  # noqa: F401


@pytest.fixture
def jobstore():
    store = RaftifyJobStore(os.environ["SUITE_URL"])
    store.start(None, "raftify")
    yield store
    store.remove_all_jobs()
    store.shutdown()


@pytest.fixture
def persistent_jobstore(jobstore):
    return jobstore


globals().update(
    (name, test)
    for name, test in vars(test_jobstores).items()
    if name.startswith("test_") and {"jobstore", "persistent_jobstore"} & inspect.signature(test).parameters.keys()
)
