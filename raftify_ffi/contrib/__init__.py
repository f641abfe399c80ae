"""Adapters for Celery, APScheduler, Django and limits. Each needs the extra of the same name."""
