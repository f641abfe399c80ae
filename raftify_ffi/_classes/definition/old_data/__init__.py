"""What only the log entries of older library formats need."""
