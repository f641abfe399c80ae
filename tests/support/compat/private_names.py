"""The private names that programs need on both this release and the previous one, whose modules have other paths."""

try:
    from raftify_ffi._classes.definition.hashes import hash_of
    from raftify_ffi._classes.definition.replicated import signature_of, versions_of
    from raftify_ffi._classes.snapshot.framing import head_of, row
    from raftify_ffi._classes.versions.results import check_no_defaults
    from raftify_ffi._deterministic.machine import DeterministicMachine
except ModuleNotFoundError:
    from raftify_ffi._replicated.definition.hashes import hash_of
    from raftify_ffi._replicated.definition.replicated import signature_of, versions_of
    from raftify_ffi._replicated.machine.machine import Machine as DeterministicMachine
    from raftify_ffi._replicated.snapshot.chunks import row
    from raftify_ffi._replicated.snapshot.rows import head_of
    from raftify_ffi._replicated.versions.results import check_no_defaults

__all__ = ["DeterministicMachine", "check_no_defaults", "hash_of", "head_of", "row", "signature_of", "versions_of"]
