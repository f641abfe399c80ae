"""Isolates queries from commands, and finds the watches that a command affects (S56, isolated queries)."""
