"""`Raft`: a node, its lifecycle and its background work."""

from .._util.lazy_exports import export_lazily

# Pickles of earlier releases look for these names here.
export_lazily(__name__, {"raft": ("Raft", "wait_for_termination")})
