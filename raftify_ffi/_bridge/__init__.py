"""Carries requests and their completions between event loops and the native library."""
