"""The program of the nodes that write until they are killed."""

from __future__ import annotations

from locations import PROGRAMS

PROGRAM = PROGRAMS / "writing_node.py"
PATIENCE = 90.0
