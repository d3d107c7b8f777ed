"""The live hosts, grouped by the fields that decide MTUs and tunnel ports.

A cluster of any size has few such variants. So a host that joins or leaves costs each other host the same
work, however many there are.
"""

from collections.abc import Hashable, Iterator

from plait.model.entities import LiveHost


class HostVariants:
    """The hosts of each variant, by name."""

    def __init__(self) -> None:
        self._hosts: dict[Hashable, dict[str, LiveHost]] = {}

    def replace(self, name: str, before: object, after: object) -> None:
        """Replace a host's record. Anything but a `LiveHost` stands for no record."""
        if isinstance(before, LiveHost):
            del self._hosts[variant := _variant(before)][name]
            if not self._hosts[variant]:
                del self._hosts[variant]
        if isinstance(after, LiveHost):
            self._hosts.setdefault(_variant(after), {})[name] = after

    def examples(self, *, without: str = "") -> Iterator[LiveHost]:
        """Yield one host of each variant, but not the host named `without`."""
        for hosts in self._hosts.values():
            if example := next((host for name, host in hosts.items() if name != without), None):
                yield example


def _variant(host: LiveHost) -> Hashable:
    ports = host.transports, host.vxlan_port, host.geneve_port, host.sends_also_to
    return host.underlay_mtu_bytes, host.vtep_is_v6, host.direct is None, *ports
