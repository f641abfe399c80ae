"""The entry points for other packages. Except for `_checks/`, they import only these modules and `formats.py`.

They are separate modules so that a process loads only the layers that it uses.
"""
