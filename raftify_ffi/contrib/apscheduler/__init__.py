"""A job store for APScheduler 3 that several schedulers can share (docs/integrations/apscheduler.md)."""

from ..._util.frameworks import requiring

with requiring("apscheduler"):
    from ._store import RaftifyJobStore

__all__ = ["RaftifyJobStore"]
