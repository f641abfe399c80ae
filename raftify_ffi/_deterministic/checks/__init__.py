"""The warnings that only deterministic classes need. They only report, and swallow their own errors."""
