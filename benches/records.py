"""`make bench BENCH=--records`: commands that store an order, and queries that return it."""

import argparse
import math
import statistics

from load import KEYS
from turns import Row, Side, table, take_turns

#: The driver that makes the same calls with `PAYLOAD` bytes. The others ignore the payload.
WITH_BYTES = "python-call"
PAYLOAD = 128
DATASTORE = "python-order-datastore"
OURS = ["python-order-dict", "python-order-table", DATASTORE]
#: PySyncObj has no linearizable reads.
WITHOUT_QUERIES = ["pysyncobj-order"]
DRIVERS = ["hraft-order", *OURS, *WITHOUT_QUERIES, WITH_BYTES]
#: The drivers that can listen behind a proxy.
WITH_DELAYS = ["hraft-order", *OURS, WITH_BYTES]
#: With 256, PySyncObj can lose its leader on a busy machine, and then discards proposals.
FILL_INFLIGHT = 16
#: Delayed links need more, to fill a cluster in a few seconds.
DELAYED_FILL_INFLIGHT = 256


def row_of(side: Side, word: str, inflight: int) -> Row:
    return Row(side.name, side, lambda seconds, warmup: f"{word} {PAYLOAD} {inflight} {seconds} {warmup}")


def fill(side: Side, inflight: int) -> None:
    """Writes every key, so that all clusters have the same state and every query finds a value."""
    row = row_of(side, "BENCH", inflight)
    seconds = 1
    while True:
        # Each window starts at the first key, so one of them must be long enough for all keys.
        row.window(seconds, 0)
        rate = row.windows[-1]["a second"]
        if rate * seconds >= KEYS:
            break
        seconds = min(math.ceil(1.3 * KEYS / rate), 10 * seconds)

    leader = side.nodes[side.leader - 1]
    leader.say("STATE")
    stored = leader.hear_json(60)["keys"]
    if stored != KEYS:
        raise SystemExit(f"bench: {side.name} stored {stored} of {KEYS} values unchanged; check its encoding")


def compare(title: str, rows: list[Row], args: argparse.Namespace) -> None:
    take_turns(rows, args.windows, args.secs, args.warm)
    if args.rtt:
        title += f", round trips of {args.rtt} ms"
    print(f"\n{title}\n\n{table(rows)}", flush=True)

    named = {row.name: row for row in rows}
    for row in rows:
        if row.name in OURS and WITH_BYTES in named:
            ratio = statistics.median(row.ratios(named[WITH_BYTES], "CPU us"))
            print(f"\n{row.name}: {ratio:.2f} times the CPU time of the call with {PAYLOAD} bytes")
        if doubt := row.doubt():
            print(f"\n{doubt}")


def measure(sides: list[Side], args: argparse.Namespace) -> None:
    for side in sides:
        fill(side, DELAYED_FILL_INFLIGHT if args.rtt else FILL_INFLIGHT)  # this is also the warm-up

    readers = [side for side in sides if side.name not in WITHOUT_QUERIES]
    for inflight in args.inflight:
        commands = [row_of(side, "BENCH", inflight) for side in sides]
        compare(f"commands that store an order, {inflight} in flight", commands, args)
        if readers:
            queries = [row_of(side, "GET", inflight) for side in readers]
            compare(f"queries that return an order, {inflight} in flight", queries, args)
