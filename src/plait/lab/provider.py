"""The fabric as a provider of rented servers: each host has one NIC with one address of each IP version.

    h1: 172.16.0.1, 2001:db8:16::1 --.
    h2: 172.16.0.2, 2001:db8:16::2 --+-- the fabric's bridge, their gateway -- `far`: 198.51.100.10
                                                                                     2001:db8:1::10

As a provider's switch does, the bridge drops frames with any other MAC or source address, and counts them.
In a lab with `cluster`, the hosts have 203.0.113.1 and so on, which Plait treats as public addresses.
"""

import json
from collections.abc import Iterable, Sequence
from functools import partial

from plait.lab import fabric, netns
from plait.lab.host import LabHost
from plait.lab.journal import Journal
from plait.lab.outside import BEFORE_FAR, FAR, FORWARDING, FROM_FAR, TO_FAR, addressed, connect_far
from plait.lab.settings import Settings
from plait.net.devices.namespaces import output

_TABLE = "bridge provider"


class Provider:
    """The provider of a lab's hosts; `far` is the namespace of a machine on its internet."""

    def __init__(self, settings: Settings, journal: Journal) -> None:
        self.far = settings.namespace(FAR)
        self._settings = settings
        self._journal = journal

    def make(self, hosts: Sequence[LabHost]) -> None:
        """Make the gateway, `far`, and the filters of the hosts' ports."""
        settings, gateway = self._settings, self._settings.fabric
        self._journal.namespace(self.far)
        link = f"link add {TO_FAR} netns {gateway} type veth peer name {FROM_FAR} netns {self.far}"
        netns.ip_batch([f"netns add {self.far}", link], journal=self._journal.path)
        with_v6 = {f"ipv6/conf/{each}/disable_ipv6": 0 for each in (fabric.BRIDGE, TO_FAR)}
        no_dad = {f"ipv6/conf/{each}/accept_dad": 0 for each in (fabric.BRIDGE, TO_FAR, FROM_FAR)}
        netns.configure(
            gateway, FORWARDING | no_dad | with_v6, checksums_off=settings.without_offload(TO_FAR)
        )
        netns.configure(self.far, no_dad, checksums_off=settings.without_offload(FROM_FAR))
        netns.ip_batch(
            [
                f"addr add {settings.public_v6(0)}/64 dev {fabric.BRIDGE} nodad",
                *addressed(TO_FAR, *BEFORE_FAR),
            ],
            namespace=gateway,
        )
        connect_far(self.far)
        rules = "\n".join(rule for host in hosts for rule in self._filter(host))
        chain = f"chain ports {{\ntype filter hook prerouting priority filter\n{rules}\n}}"
        self._nft("--file", "-", lines=f"table {_TABLE} {{\ncounter forged {{\n}}\n{chain}\n}}\n")

    def forged_frames(self) -> int:
        """Return how many frames the hosts have sent with a MAC or an address that is not theirs."""
        listed = json.loads(self._nft("--json", "list", "counter", *_TABLE.split(), "forged"))["nftables"]
        return next(int(each["counter"]["packets"]) for each in listed if "counter" in each)

    def forget_forged(self) -> None:
        """Count from zero."""
        self._nft("reset", "counter", *_TABLE.split(), "forged")

    def allow(self, addresses: Iterable[str]) -> None:
        """Let every host send from these addresses, as from a failover address."""
        for each in addresses:
            self._nft(f"insert rule {_TABLE} ports {'ip6' if ':' in each else 'ip'} saddr {each} accept")

    def remove_filter(self) -> None:
        """Let all frames pass uncounted, for benchmarks and the direct transport."""
        self._nft("delete", "table", *_TABLE.split())

    def _filter(self, host: LabHost) -> Iterable[str]:
        others = (
            f"ether saddr != {host.mac}",
            f"arp saddr ip != {{ {host.address}, 0.0.0.0 }}",
            f"ip saddr != {host.address}",
            f"ip6 saddr != {{ {self._settings.public_v6(host.index)}, fe80::/10, :: }}",
        )
        return (f'iifname "{host.name}" {each} counter name forged drop' for each in others)

    def _nft(self, *arguments: str, lines: str = "") -> str:
        return netns.inside(self._settings.fabric, partial(output, "nft", *arguments, lines=lines))
