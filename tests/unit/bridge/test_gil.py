"""The C functions that are called without releasing the GIL."""

import sys

import pytest

from support.harness import one_node
from support.state_machines.stores import KeyValue


async def test_ctrl_c_during_the_conversion_of_arguments_stays_a_keyboard_interrupt(tmp_path):
    def interrupt(frame, event, function):
        if event == "c_call" and function.__name__ == "cast":
            raise KeyboardInterrupt

    async with one_node(tmp_path, KeyValue()) as raft:
        sys.setprofile(interrupt)
        try:
            with pytest.raises(KeyboardInterrupt):
                raft._running.native.report_state_size(1)
        finally:
            sys.setprofile(None)
