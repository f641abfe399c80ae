"""Code that exists only to read or replay what earlier releases have stored."""
