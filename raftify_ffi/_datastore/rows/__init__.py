"""Encodes and decodes rows, also if another release has written them. Start with `row_type.py`."""
