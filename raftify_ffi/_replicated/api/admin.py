"""The library's calls for the stored rows of a running cluster."""

from ..admin.calls import IndexInfo, Listing, Page
from ..admin.client import TableAdmin
from ..datastore.repairs import RowChange

__all__ = ["IndexInfo", "Listing", "Page", "RowChange", "TableAdmin"]
