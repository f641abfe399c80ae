"""The error of a datastore's release that lacks a marker or a migration. `run` needs it without loading the code for classes."""

from .._errors import WrongDirectory


class MigrationNeeded(WrongDirectory):
    """Its message contains source code, so it must be printed with its line breaks."""
