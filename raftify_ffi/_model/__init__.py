"""Settings, status, events and the other value types, and the interface of a store."""
