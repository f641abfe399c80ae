"""The C functions that are called without releasing the GIL."""

import sys

import pytest

from raftify_ffi._ffi.gil import keeping_gil
from raftify_ffi._ffi.library import ffi, lib


def test_ctrl_c_during_the_conversion_of_arguments_stays_a_keyboard_interrupt():
    queue_len = keeping_gil(lib.raftify_queue_len)
    assert queue_len(ffi.NULL) == 0

    def interrupt(frame, event, function):
        if event == "c_call" and function.__name__ == "cast":
            raise KeyboardInterrupt

    sys.setprofile(interrupt)
    try:
        with pytest.raises(KeyboardInterrupt):
            queue_len(ffi.NULL)
    finally:
        sys.setprofile(None)
