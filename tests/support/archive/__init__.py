"""Helpers for the tests of continuous backup."""
