"""What nodes and clients share to call a cluster: `Caller`, and the code that needs only that interface."""
