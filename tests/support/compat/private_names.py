"""The private names that programs need on both this release and the previous one, whose modules have other paths."""

try:
    from raftify_ffi._classes.definition.hashes import hash_of
    from raftify_ffi._classes.definition.replicated import signature_of, versions_of
    from raftify_ffi._classes.definition.zoned_calls import plain_call
    from raftify_ffi._classes.snapshot.framing import head_of, row
    from raftify_ffi._classes.versions.results import check_no_defaults
    from raftify_ffi._context.moment import in_format
    from raftify_ffi._deterministic.machine import DeterministicMachine
except ModuleNotFoundError:
    from raftify_ffi._replicated.context import in_format
    from raftify_ffi._replicated.definition.hashes import hash_of
    from raftify_ffi._replicated.definition.replicated import signature_of, versions_of
    from raftify_ffi._replicated.machine.machine import Machine as DeterministicMachine
    from raftify_ffi._replicated.snapshot.chunks import row
    from raftify_ffi._replicated.snapshot.rows import head_of
    from raftify_ffi._replicated.versions.results import check_no_defaults

    plain_call = bytes


def call_in_format(call: bytes, format: int) -> bytes:
    """Returns a call as a caller sends it to a cluster in this library format."""
    return call if format >= 10 else plain_call(call)


__all__ = [
    "DeterministicMachine",
    "call_in_format",
    "check_no_defaults",
    "hash_of",
    "head_of",
    "in_format",
    "row",
    "signature_of",
    "versions_of",
]
