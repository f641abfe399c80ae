"""The async and blocking clients."""

from .._util.lazy_exports import export_lazily

# Pickles of earlier releases look for these names here.
export_lazily(__name__, {"client": ("RaftServiceClient",)})
