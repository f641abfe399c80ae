"""The folders that tests read from."""

from pathlib import Path

SUPPORT = Path(__file__).resolve().parent
ROOT = SUPPORT.parents[1]
DATA = ROOT / "tests" / "data"
PROGRAMS = SUPPORT / "programs"
