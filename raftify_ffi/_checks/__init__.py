"""The checks of a class's code that both kinds of class get.

- `releases/`: whether two releases of an application may apply the same log.
- `mistakes/`: the warnings about mistakes in a class.
"""
