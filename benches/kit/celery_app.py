"""The application that celery_tasks.py measures. Its workers take the URL from the environment."""

import os

from celery import Celery

import raftify_ffi.contrib.celery  # noqa: F401  (registers the scheme)


def app_for(url: str | None) -> Celery:
    app = Celery(broker=url, backend=url, set_as_current=False)
    app.task(name="empty", shared=False)(_empty)
    return app


def _empty() -> None:
    pass


app = app_for(os.environ.get("BENCH_CELERY_URL"))
