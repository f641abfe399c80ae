"""Runs a Python script in a process of its own."""

import subprocess
import sys
from pathlib import Path

import raftify_ffi
from support.locations import TESTS

PACKAGE = Path(raftify_ffi.__file__).resolve().parent


def run_program(tmp_path: Path, body: str) -> subprocess.CompletedProcess[str]:
    """Runs a program of its own, because its exit is tested."""
    program = f"""
import asyncio, os, sys, threading, time
sys.path[:0] = [{str(TESTS)!r}, {str(PACKAGE.parent)!r}]
from pathlib import Path
from support.harness import free_addrs, quick_config
from raftify_ffi import *
from raftify_ffi._bridge.completions import TOKENS
from support.state_machines.stores import KeyValue
tmp = Path({str(tmp_path)!r})
def build():
    return Raft.build(1, free_addrs(1)[0], KeyValue(), quick_config(tmp))
{body}
"""
    return subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=False)
