"""The check of patterns, for callers that have only the description of a class."""

from ..codec.patterns import check_slow_patterns

__all__ = ["check_slow_patterns"]
