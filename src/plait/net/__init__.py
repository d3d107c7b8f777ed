"""The I/O shells, which connect the pure cores to sockets."""
