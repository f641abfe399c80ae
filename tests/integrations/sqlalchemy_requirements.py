"""Tells SQLAlchemy's suites that the dialect has the features of `sqlite3`, except `ATTACH` and temporary tables."""

from sqlalchemy.testing import exclusions
from test.requirements import DefaultRequirements

_SUPPORTED = property(lambda _: exclusions.open())
_UNSUPPORTED = property(lambda _: exclusions.closed())


class Requirements(DefaultRequirements):
    schemas = _UNSUPPORTED
    temporary_tables = temporary_views = temp_table_names = temp_table_reflection = has_temp_table = _UNSUPPORTED
    sqlite_memory = _UNSUPPORTED  # the defaults mistake a URL without a path for an in-memory database
    # The defaults list the drivers that have `lastrowid` by name.
    dbapi_lastrowid = emulated_lastrowid = emulated_lastrowid_even_with_sequences = _SUPPORTED
