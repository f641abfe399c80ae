"""What the snapshots of both kinds of class, and their migrations, share.

`framing.py` has the rows and the head of every serialized state. The other modules encode an object's fields, and verify
that a restore would not change them. A deterministic class stores the result, and a migration checks its new state so.
"""
