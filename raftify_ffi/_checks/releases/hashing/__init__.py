"""Hashes of what an application's commands reach (S29, changed code).

These hashes are frozen. Directories, archives and users' `accept_code` hold them, so any change to
how one is computed would look like a change of the application.

- `fingerprint.py`, `application.py`, `code_walk.py`, `lazy_names.py` and `model_parts.py` compute them.
- `code_hashes.py` holds them, in the form that is stored and announced.
"""
