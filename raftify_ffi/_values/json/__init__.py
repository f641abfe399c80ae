"""Converts between stored values and JSON, without the application's classes."""
