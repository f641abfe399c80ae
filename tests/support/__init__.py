"""The code that tests share. `tests/README.md` describes its folders."""
