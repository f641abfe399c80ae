"""Isolates queries from commands, and finds the watches that a command affects (S55, isolated queries)."""
