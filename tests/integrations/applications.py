"""Applications that were written for SQLite, and retry nothing.

    python applications.py NAME URL [--unrepeatable]

Each prints "progress" whenever it has committed something, and "mark" for each empty line of input. At the end of its
input it checks its data, and prints "finished". Any error ends it with a traceback. With `--unrepeatable`, FastAPI has
three writers, whose transactions return a random value and so cannot be replayed.
"""

import asyncio
import json
import logging
import os
import socket
import sys
import threading
import traceback
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection

TIMEOUT_S = 120.0
stopping = threading.Event()


def progress() -> None:
    os.write(1, b"progress\n")


class Fatal(logging.Handler):
    """Ends the process if a framework logs a problem that it has caught."""

    def emit(self, record: logging.LogRecord) -> None:
        print(self.format(record), flush=True)
        os._exit(1)


def apscheduler(url: str, _unrepeatable: bool) -> None:
    from apscheduler.jobstores.sqlalchemy import SQLAlchemyJobStore
    from apscheduler.schedulers.background import BackgroundScheduler

    logging.getLogger("apscheduler").addHandler(Fatal(logging.WARNING))
    scheduler = BackgroundScheduler(jobstores={"default": SQLAlchemyJobStore(url)}, timezone="UTC")
    scheduler.start()
    scheduler.add_job(progress, "interval", seconds=0.05, misfire_grace_time=None, coalesce=True, max_instances=1000)
    stopping.wait()
    assert len(scheduler.get_jobs()) == 1
    scheduler.shutdown()


def optuna(url: str, _unrepeatable: bool) -> None:
    import optuna

    optuna.logging.set_verbosity(logging.WARNING)
    logging.getLogger("optuna").addHandler(Fatal(logging.WARNING))
    sampler = optuna.samplers.RandomSampler()
    study = optuna.create_study(storage=url, study_name="study", sampler=sampler, load_if_exists=True)
    values = {}

    def objective(trial: optuna.Trial) -> float:
        values[trial.number] = trial.suggest_float("x", -1, 1) ** 2
        return values[trial.number]

    while not stopping.wait(0.05):
        study.optimize(objective, n_trials=1)
        progress()
    assert {trial.number: trial.value for trial in study.trials if trial.number in values} == values


def fastapi(url: str, unrepeatable: bool) -> None:
    import uvicorn
    from fastapi import FastAPI
    from sqlalchemy import create_engine, text
    from sqlalchemy.ext.asyncio import create_async_engine

    app, engine, setup = FastAPI(), create_async_engine(url), create_engine(url)
    with setup.begin() as db:
        db.execute(text("CREATE TABLE orders (id INTEGER PRIMARY KEY, code, is_paid DEFAULT 0)"))
    insert = text(f"INSERT INTO orders (code) VALUES ({'random()' if unrepeatable else 1}) RETURNING id, code")

    @app.post("/orders")
    async def order() -> list[int]:
        async with engine.begin() as db:
            id, code = (await db.execute(insert)).one()
            await asyncio.sleep(0.05)  # so that a transaction is open at almost any time
            await db.execute(text("UPDATE orders SET is_paid = is_paid + 1 WHERE id = :id"), {"id": id})
        return [id, code]

    listener = socket.create_server(("127.0.0.1", 0))
    server = uvicorn.Server(uvicorn.Config(app, log_level="warning", timeout_keep_alive=int(TIMEOUT_S)))
    threading.Thread(target=server.run, args=[[listener]], daemon=True).start()

    def browse(_: int) -> list[tuple[int, ...]]:
        http, orders = HTTPConnection(*listener.getsockname(), timeout=TIMEOUT_S), []
        while not stopping.is_set():
            http.request("POST", "/orders")
            response = http.getresponse()
            if response.status != 200:
                stopping.set()
                raise AssertionError(f"the request failed with status {response.status}")
            orders.append((*json.load(response), 1))
            progress()
        return orders

    with ThreadPoolExecutor() as pool:
        orders = sorted(order for some in pool.map(browse, range(3 if unrepeatable else 1)) for order in some)
    with setup.connect() as db:
        assert list(db.execute(text("SELECT * FROM orders ORDER BY id"))) == orders


def follow_input() -> None:
    while os.read(0, 1):
        os.write(1, b"mark\n")
    stopping.set()


def fail(failure: threading.ExceptHookArgs) -> None:
    traceback.print_exception(failure.exc_value)
    os._exit(1)


if __name__ == "__main__":
    threading.excepthook = fail
    threading.Thread(target=follow_input, daemon=True).start()
    applications = {application.__name__: application for application in (apscheduler, optuna, fastapi)}
    applications[sys.argv[1]](sys.argv[2], "--unrepeatable" in sys.argv)
    print("finished", flush=True)
