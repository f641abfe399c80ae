"""Runs a connection's queries on the file of the node on the same host (S40, local reads).

`node.py` takes barriers from that node, `readers.py` keeps the connections to its file, and `queries.py` runs a query
on one of them, or else sends it over the network. This package is loaded only for a URL with `local=`.
"""
