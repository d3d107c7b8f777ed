"""Commands that change nothing: the cluster's state, where a packet would go, and why."""
