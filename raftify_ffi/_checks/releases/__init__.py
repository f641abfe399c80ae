"""Compares the releases of an application (S29, changed code).

- `hashing/`: the fingerprint, which has a hash for each command.
- `source_digests.py`, `source_reader.py` and `source_syntax.py`: whether the source was edited, and where.
- `release.py`: a release's identity, which consists of those two, and its announcement.
- `policy.py`: where two releases may differ. `cluster_check.py`: which member gives way if they do.
- `comparison.py`, `refusals.py` and `reports.py`: the differences in words, with advice.
- `record.py`: the file `code.json`.
- `log_replay.py`: replaying a log without a node. `dry_run.py`: comparing that with recorded hashes.

`_node/classes/release_checks.py` connects these to a node.
"""
