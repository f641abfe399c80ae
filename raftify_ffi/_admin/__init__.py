"""Reads and repairs the stored data of either kind of class without the application's code, for the CLI."""
