"""The entry points for other packages, which import only from these modules and from `formats.py`.

They are separate modules so that a process loads only the layers that it uses.
"""
