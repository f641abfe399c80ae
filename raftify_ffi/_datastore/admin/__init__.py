"""Lets admins read and repair rows without the application's code."""
