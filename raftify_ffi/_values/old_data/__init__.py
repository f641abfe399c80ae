"""The checks of values that exist only to replay older log entries, and for the CLI. They must never change."""
