"""Cluster setup: the CA and its certificates, etcd on the managers, and join tokens."""
