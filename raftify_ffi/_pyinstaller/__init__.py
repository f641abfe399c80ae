"""The hook for PyInstaller, which finds this directory through an entry point."""

import os


def hook_dirs() -> list[str]:
    return [os.path.dirname(__file__)]
