"""Loads the native library, and wraps its pointers, event queue, log records and offline functions."""
