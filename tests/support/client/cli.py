"""Helpers that the `test_cli.py` files share."""

DECODER = """
import json
import os

class Pair:
    def __init__(self, key, value):
        self.key, self.value = key, value

    @classmethod
    def decode(cls, packed):
        return cls(*json.loads(packed))

def raises(packed):
    raise ValueError("not mine")

not_callable = 3
"""
