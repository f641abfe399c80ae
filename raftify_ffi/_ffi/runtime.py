"""`NativeRuntime`: the library's thread, which runs the drivers and the networking of nodes and clients."""

from .library import call, ffi, lib


class NativeRuntime:
    """A `raftify_runtime`. Its owner frees it once, after the nodes and clients that use it."""

    def __init__(self) -> None:
        out = ffi.new("raftify_runtime **")
        call(lib.raftify_runtime_new, out)
        self.raw = out[0]

    def free(self) -> None:
        lib.raftify_runtime_free(self.raw)


def report_fork() -> None:
    """Tells the library that this is a forked child, in which the threads of its runtimes do not exist."""
    lib.raftify_after_fork_in_child()
