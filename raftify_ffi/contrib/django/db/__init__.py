"""A database backend for Django, on a cluster of `SqliteStore`s (docs/integrations/django-database.md).

Django finds the backend in `base.py`. The nodes import only `add_functions`, which needs no settings.
"""

from ._functions import add_functions

__all__ = ["add_functions"]
