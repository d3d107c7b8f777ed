"""Faults, and the tests that operators request."""
