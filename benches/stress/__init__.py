"""Clusters under stress. Each module is one scenario, and every figure stands beside its goal."""

import sys
from pathlib import Path

# The package `support` has what the benchmarks share with the tests.
sys.path.append(str(Path(__file__).resolve().parents[2] / "tests"))
