"""Small helpers for threads, cancellation and text. They know nothing about Raft."""
