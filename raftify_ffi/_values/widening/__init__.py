"""Converts values to a type that is equal or wider, for migrations and for the results of other versions."""
