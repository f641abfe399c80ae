"""Gives a FastAPI application a node or a client, with probes and error handling (docs/applications.md)."""

from ._attach import attach

__all__ = ["attach"]
