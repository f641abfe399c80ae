"""A job store for APScheduler 3 that several schedulers can share (docs/integrations/apscheduler.md)."""

from ._store import RaftifyJobStore

__all__ = ["RaftifyJobStore"]
