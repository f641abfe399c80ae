"""Helpers for the tests of SQL and the DB-API."""
