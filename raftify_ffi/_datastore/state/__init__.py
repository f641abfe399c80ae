"""The stored state, its log entries and its snapshots. Start with `contents.py`.

Applying, snapshots, digests and sizes use only `Contents`, and never the application's class. `binding.py` connects the two.
"""
