"""The library's calls for the stored rows of a running cluster."""

from ..admin.calls import IndexInfo, Page
from ..admin.client import TableAdmin
from ..datastore.repairs import RowChange

__all__ = ["IndexInfo", "Page", "RowChange", "TableAdmin"]
