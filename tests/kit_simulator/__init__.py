"""A deterministic simulator for the kit. docs/testing.md explains what it checks and how to run it."""
