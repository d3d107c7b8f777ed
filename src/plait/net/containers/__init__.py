"""Sockets and files inside a container's namespaces."""
