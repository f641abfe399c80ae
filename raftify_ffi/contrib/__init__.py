"""Adapters for FastAPI, Celery, APScheduler, Django and limits. Each needs the extra of the same name."""

__all__: list[str] = []
