"""The folders that tests read from."""

from pathlib import Path

#: A process needs this folder on its path to import `support`.
TESTS = Path(__file__).resolve().parents[1]
ROOT = TESTS.parent
DATA = TESTS / "data"
PROGRAMS = TESTS / "support" / "programs"
