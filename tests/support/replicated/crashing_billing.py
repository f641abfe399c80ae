"""Runs the releases of a program with one node, which ends without a snapshot."""

import sys
from collections.abc import Mapping
from pathlib import Path

from support.harness import free_addrs
from support.running.processes import run_command

PROGRAM = """
import os, sys
from raftify_ffi import Config, Raft, Replicated, Table, WrongDirectory, command, query

RULES = []

@RULES.append
def tax(net):
    return TAX

class Billing(Replicated):
    total: int = 0
    tags: set[str]
    rows: Table[int, set[str]]

    def __init__(self):
        self.tags, self.rows = set(), Table()

    @command
    def bill(self, net: int, tags: set[str]) -> None:
        self.total += RULES[0](net)
        self.tags |= tags
        self.rows[self.total] = tags

    @query
    def show(self) -> int:
        return self.total

config = Config(
    log_dir="data", changed_code="refuse", shutdown_snapshot_timeout=0, request_timeout=120, tick_interval=0.03, hung_write=120, hung_program=120
)
try:
    raft = Raft.build_blocking(1, sys.argv[1], Billing(), config)
except WrongDirectory as error:
    print(error)
else:
    raft.call(Billing.bill, 100, set("abcdefghijk"))
    raft.verify()
    print(raft.call(Billing.show), raft.status.error, raft.status.code_notice)
    raft.close()
"""


class CrashingBilling:
    def __init__(self, directory: Path) -> None:
        self._directory = directory
        (self._addr,) = free_addrs(1)

    def run(self, tax: str, environment: Mapping[str, str]) -> str:
        """Bills 100 with this expression. Returns the total with the status's texts, or the refusal."""
        (self._directory / "billing.py").write_text(PROGRAM.replace("TAX", tax))
        done = run_command([sys.executable, "-B", "billing.py", self._addr], self._directory, environment)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()
