"""Shared parts of all benchmarks: figures, the machine, meters, and labs full of background ports."""
