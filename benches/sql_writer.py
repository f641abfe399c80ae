"""One client of sql_writes.py. For each workload that it reads from stdin, it prints the latencies of one window."""

import json
import random
import sys
import time
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from typing import Any

import django
from django.conf import settings
from django.db import models, transaction

ACCOUNTS = 20_000


def connect(url: str) -> Callable[..., Any]:
    if url.startswith("raftify"):
        from raftify_ffi import dbapi

        settings.configure(DATABASES={"default": {"ENGINE": "raftify_ffi.contrib.django.db", "NAME": url}})
        return dbapi.connect(url, isolation_level=None).execute
    import psycopg

    db = psycopg.connect(url, autocommit=True)
    where = {"NAME": "postgres", "USER": "postgres", "HOST": db.info.host, "PORT": db.info.port}
    settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **where}})
    return lambda sql, values=(): db.execute(sql.replace("?", "%s"), values)


def main(url: str) -> None:
    run, is_ours = connect(url), url.startswith("raftify")
    begin, for_update, serial = ("BEGIN IMMEDIATE", "", "INTEGER") if is_ours else ("BEGIN", " FOR UPDATE", "SERIAL")
    django.setup()

    class Account(models.Model):  # type: ignore[misc]
        balance = models.IntegerField()

        class Meta:
            app_label, db_table = "bank", "accounts"

    class History(models.Model):  # type: ignore[misc]
        account, amount = models.IntegerField(), models.IntegerField()

        class Meta:
            app_label, db_table = "bank", "history"

    def create(_: int) -> None:
        run("CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INTEGER)")
        run(f"CREATE TABLE history (id {serial} PRIMARY KEY, account INTEGER, amount INTEGER)")
        numbers = f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {ACCOUNTS})"
        run(f"{numbers} INSERT INTO accounts SELECT i, 0 FROM n")

    def check(_: int) -> None:
        assert run("SELECT sum(balance) FROM accounts").fetchall() == run("SELECT sum(amount) FROM history").fetchall()

    def transfer(number: int) -> None:
        run(begin)
        ((balance,),) = run("SELECT balance FROM accounts WHERE id = ?" + for_update, [number]).fetchall()
        run("UPDATE accounts SET balance = ? WHERE id = ?", [balance + 1, number])
        run("INSERT INTO history (account, amount) VALUES (?, 1)", [number])
        run("INSERT INTO history (account, amount) VALUES (?, 0)", [number])
        run("COMMIT")

    def in_orm(inner_block: Callable[[], Any], number: int) -> None:
        with transaction.atomic():
            account = Account.objects.select_for_update().get(id=number)
            account.balance += 1
            with inner_block():
                account.save()
                History.objects.create(account=number, amount=1)
            History.objects.create(account=number, amount=0)

    workloads: dict[str, Callable[[int], object]] = {
        "create": create,
        "check": check,
        "transaction": transfer,
        "django": partial(in_orm, nullcontext),
        "nested": partial(in_orm, transaction.atomic),
        "insert": lambda number: run("INSERT INTO history (account, amount) VALUES (?, 0)", [number]),
        "query": lambda number: run("SELECT balance FROM accounts WHERE id = ?", [number]).fetchall(),
    }
    for name, seconds in map(str.split, sys.stdin):
        latencies, end = list[float](), time.monotonic() + float(seconds)
        while (began := time.monotonic()) < end or not latencies:
            workloads[name](random.randrange(1, ACCOUNTS))
            latencies.append(time.monotonic() - began)
        print(json.dumps(latencies), flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
