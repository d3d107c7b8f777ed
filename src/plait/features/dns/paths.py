"""The resolver's files, which are beside its socket."""

from pathlib import Path


def pid_file_of(socket: Path) -> Path:
    """Return the file in which a socket's resolver writes its pid and start time."""
    return socket.with_name(socket.name + ".pid")


def handover_socket_of(socket: Path) -> Path:
    """Return the socket at which the resolver takes the sockets of sandboxes."""
    return socket.with_suffix(".fds")
