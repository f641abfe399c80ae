"""Encodes and decodes values, and checks that they come back as they were."""
