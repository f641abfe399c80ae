"""The checks that a member must pass before its cluster switches from statements to pages (S35, switch).

The switch cannot be undone. It copies one member's file over the others, needs disk space on each, and moves the schema
to another version of SQLite.
"""
