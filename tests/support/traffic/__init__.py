"""Load generation, and analysis of captured tunnel traffic."""
