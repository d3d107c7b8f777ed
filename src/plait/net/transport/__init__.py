"""Streams, TLS and sockets."""
