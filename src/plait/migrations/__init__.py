"""Conversions of what earlier releases have stored. Each changes nothing when it is repeated."""
