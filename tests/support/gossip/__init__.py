"""Clusters that gossip in virtual time: thousands of hosts in one process. The same seed repeats a run."""
