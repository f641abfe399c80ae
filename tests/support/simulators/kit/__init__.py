"""A deterministic simulator for the kit. docs/internals/simulator.md explains what it checks and how to run it."""
