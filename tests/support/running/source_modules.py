"""Turns source text into a module."""

import importlib.util
from pathlib import Path
from types import ModuleType


def module_of(path: Path, text: str) -> ModuleType:
    """A program that a page shows, as a module."""
    path.write_text(text)
    spec = importlib.util.spec_from_file_location(path.stem, path)
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module
