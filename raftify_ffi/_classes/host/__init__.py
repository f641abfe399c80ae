"""What a machine may use of the node that runs it, including the hooks for the checks in `_checks/`."""
