"""Jobs for APScheduler. As a program, this runs a scheduler that executes its jobs on its own thread."""

import os
import signal
import sys
from collections.abc import Callable

#: What `call` does in this process, by name.
ACTIONS: dict[str, Callable[[], object]] = {}


def call(name: str) -> None:
    ACTIONS.get(name, lambda: None)()


if __name__ == "__main__":
    import logging

    from apscheduler.schedulers.blocking import BlockingScheduler

    from support.programs import scheduled_jobs

    def stop() -> None:
        print("stopping", flush=True)
        os.kill(os.getpid(), signal.SIGSTOP)

    scheduled_jobs.ACTIONS.update(stop=stop, report=lambda: print("reported", flush=True))
    logging.basicConfig()
    logging.getLogger("apscheduler").setLevel(logging.DEBUG)
    store = {"class": "raftify_ffi.contrib.apscheduler:RaftifyJobStore", "url": sys.argv[1], "ttl": "1s"}
    BlockingScheduler(jobstores={"default": store}, executors={"default": {"type": "debug"}}, timezone="UTC").start()
