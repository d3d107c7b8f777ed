"""Version 0.1.0 recorded no tap, and its first build marked no link with Docker's endpoint. Pure."""

from collections.abc import Iterable

from plait.model.entities import Port


def is_unrecorded_tap(port: Port, plug_device: str) -> bool:
    """A tap's port has no namespace, and its device has the name that `plait port plug` gives it."""
    return port.device == plug_device


def ports_of_endpoint(ports: Iterable[Port], short_id: str) -> list[Port]:
    """Return the ports that have the id of Docker's endpoint as their host name."""
    return [port for port in ports if port.hostname == f"docker-{short_id}"]
