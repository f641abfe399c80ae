"""Helpers that the `test_backups.py` files share."""

import json
import subprocess
from typing import Any


class Pairs:
    def __init__(self) -> None:
        self.data: dict[str, Any] = {}

    def apply(self, entry: bytes) -> bytes:
        key, value = json.loads(entry)
        self.data[key] = value
        return entry

    def snapshot(self) -> bytes:
        return json.dumps(self.data).encode()

    def restore(self, snapshot: bytes) -> None:
        self.data = json.loads(snapshot)

    def contents(self) -> dict[str, Any]:
        return dict(self.data)


def pair(key: str, value: object) -> bytes:
    return json.dumps([key, value]).encode()


def answer(done: subprocess.CompletedProcess[str]) -> Any:
    assert (done.returncode, done.stderr) == (0, ""), done.stdout + done.stderr
    return json.loads(done.stdout)
