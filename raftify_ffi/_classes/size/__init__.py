"""Estimates the memory of an application's plain fields and arguments, for the state quota."""
