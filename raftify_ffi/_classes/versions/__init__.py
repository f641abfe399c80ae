"""How the versions of a class relate to each other: which calls and results fit, and what differs."""
