"""The addresses of removed ports."""

from collections.abc import Callable

from plait.model.entities import Port
from plait.model.recent import Recent


class FormerAddresses:
    """Removed ports by device, the oldest first: a restarted container gets its addresses again.

    They are a preference, not a claim: another port may take them, and an agent that restarts forgets them.
    `living` returns the number of this host's ports.
    """

    def __init__(self, living: Callable[[], int]) -> None:
        self._removed: Recent[str, Port] = Recent(living)

    def remember(self, device: str, port: Port) -> None:
        """Note that the port of a device was removed."""
        self._removed.put(device, port)

    def of(self, device: str) -> tuple[str, ...]:
        """Return the former addresses of a device."""
        port = self._removed.get(device)
        return () if port is None else port.ips

    def take(self, device: str) -> tuple[str, ...]:
        """Return the former addresses of a device, and forget them."""
        port = self._removed.pop(device)
        return () if port is None else port.ips

    def devices_by_name(self, network: str) -> dict[str, str]:
        """Return the last device of each container in a network, in the order of their removal.

        A container's name is its port's first alias: the port's own name has to be unique in the project.
        """
        found: dict[str, str] = {}
        for device, port in self._removed.items():
            if port.network == network and port.aliases:
                found.pop(port.aliases[0], None)
                found[port.aliases[0]] = device
        return found
