"""The values that a class stores and passes: their types, their encoding and their JSON form."""
