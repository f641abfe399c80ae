"""Griffe extension: documents the members of `Raft`'s private base classes as members of `Raft` itself."""

from __future__ import annotations

import griffe

#: MkDocs orders members by line number, so each base gets its own range of lines.
LINES_PER_BASE = 10_000


class FlattenRaft(griffe.Extension):
    def on_package(self, *, pkg: griffe.Module, **_: object) -> None:
        if pkg.name != "raftify_ffi":
            return
        raft = pkg["_node.raft.Raft"]
        for position, base in enumerate(reversed(raft.mro()), start=1):
            for name, member in base.members.items():
                if name not in raft.members:
                    member.lineno += position * LINES_PER_BASE
                    raft.set_member(name, member)
        raft.bases = ["Generic[S]"]
