"""Writes numbers to the cluster of the RAFTIFY_* variables until stdin ends, and prints each acknowledged one."""

import itertools
import os
import select
import sys

from raftify_ffi import dbapi, kit

variables = os.environ
first, second, third = variables["RAFTIFY_ENDPOINTS"].split(",")
url = f"raftify://{first}?node={second}&node={third}&timeout=120"

if variables["RAFTIFY_SERVE_SQL"] == "true":
    connection = dbapi.connect(url)
    connection.execute("CREATE TABLE numbers (number)")

    def write(number: int) -> None:
        connection.execute("INSERT INTO numbers VALUES (?)", [number])
        connection.commit()
else:
    counter = kit.connect_blocking(url).counter("numbers")

    def write(number: int) -> None:
        counter.add(1)


for number in itertools.count(1):
    write(number)
    print("written", number, flush=True)
    if select.select([sys.stdin], [], [], 0.02)[0]:
        print("total", number, flush=True)
        break
