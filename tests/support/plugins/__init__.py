"""The suite's pytest plugins, which `conftest.py` loads."""
