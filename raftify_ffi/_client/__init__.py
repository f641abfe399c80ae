"""The async and blocking clients."""

# Pickles of earlier releases look for these names here.
lazy from .client import RaftServiceClient as RaftServiceClient
