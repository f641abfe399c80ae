"""A web app, a Celery task and a periodic task that share one cluster. README.md shows how to run them."""

import os

from celery import Celery
from flask import Flask

URL = os.environ.get("SHOP_URL", "raftify://127.0.0.1:7001/shop?node=127.0.0.1:7002&node=127.0.0.1:7003")

tasks = Celery("shop")
tasks.conf.update(
    broker_transport="raftify_ffi.contrib.celery:Transport",
    broker_url=URL,
    result_backend=URL,
    beat_scheduler="raftify",
    beat_schedule={"restock": {"task": "shop.restock", "schedule": 5.0}},
    # A task whose worker dies runs again on another one.
    task_acks_late=True,
    task_reject_on_worker_lost=True,
)
web = Flask(__name__)


@tasks.task
def pack(item: str) -> str:
    return f"packed {item}"


@tasks.task(ignore_result=True)
def restock() -> None:
    print("restocked")


@web.post("/orders/<item>")
def order(item: str) -> dict[str, str]:
    return {"id": pack.delay(item).id}


@web.get("/status/<task_id>")
def status(task_id: str) -> dict[str, str | None]:
    task = tasks.AsyncResult(task_id)
    return {"state": task.state, "result": task.result if task.successful() else None}
