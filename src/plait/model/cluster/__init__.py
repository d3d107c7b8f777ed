"""The members of a cluster, their rights, and the pool of controllers."""
