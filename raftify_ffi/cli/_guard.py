"""Runs a program that exits whenever `raftify_cli` does, even after a `kill -9`, which allows no cleanup.

    python -I -S _guard.py DESCRIPTOR PROGRAM [ARGUMENT]...

DESCRIPTOR is the reading end of a pipe, and `raftify_cli` alone has the other end. A process in the
program's group waits there. If the pipe is closed without a word, it kills the group. This process itself
becomes the program, so its exit code and its signals are the program's own.
"""

import os
import signal
import sys


def guard(pipe: int) -> None:
    """Kills this process's group if the pipe is closed without a message."""
    # These signals are meant for the program, which may keep running after them.
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    # A reader of the program's output sees EOF only after every writer has closed it.
    nowhere = os.open(os.devnull, os.O_RDWR)
    for number in range(3):
        os.dup2(nowhere, number)
    if not os.read(pipe, 1):
        os.kill(0, signal.SIGKILL)


def main(pipe: int, program: list[str]) -> None:
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    os.set_inheritable(pipe, False)
    # The guard is a grandchild: a program that waits for all its children would wait for a child, too.
    if os.fork() == 0:
        if os.fork() == 0:
            guard(pipe)
        os._exit(0)
    os.wait()
    for name in ("SIGPIPE", "SIGXFSZ"):  # Python ignores these, and the program would inherit that
        signal.signal(getattr(signal, name), signal.SIG_DFL)
    try:
        os.execvp(program[0], program)
    except OSError as error:
        sys.stderr.write(f"{program[0]}: {error.strerror}\n")
        sys.stderr.flush()
        os._exit(126)


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2:])
