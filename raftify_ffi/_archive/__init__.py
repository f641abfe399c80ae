"""Continuous backup: the archive's layout and destinations, and the archiver. See docs/internals/archive.md."""
