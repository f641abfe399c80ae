"""Datastores: classes whose commands only the leader runs, and whose log has the changed rows (S54, datastores).

Start with `datastore.py`, the base class, and `machine.py`, which joins the subfolders.
"""
