"""What the machines of both kinds of class share. Start with `Machine`, in `base.py`."""
