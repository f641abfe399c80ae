"""Failing links, disks and nodes, malformed input, and the checks of what clients saw."""
