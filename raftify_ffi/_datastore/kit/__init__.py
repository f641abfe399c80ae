"""How a datastore shares its log, its snapshots and its quota with the kit (S57, the kit beside a datastore).

`kit/_beside_datastore.py` has the kit's side.
"""
