"""The table that reserves the host's interfaces in networks (option host_networks) for its own programs.

Docker, libvirt and VPNs masquerade the packets that the host forwards. In a network, those packets would have
the host's address, and pass each rule for the host. The host uplink's table can't stop them, because a
cluster need not have that uplink. Source: nft(8).
"""

from collections.abc import Sequence

from plait.net.netfilter.nftables import chain

NAME = "plait-networks"
TABLE = f"inet {NAME}"


def forward_chain(interfaces: Sequence[str], admitted: Sequence[str]) -> str:
    """Return the chain that lets the host forward to `interfaces` only from the devices `admitted`.

    It names each interface, because another program's device may be called `to-office`. Replies pass, since
    the security group of the host has admitted their connection.
    """
    rules = (
        "ct direction reply accept",
        *(f'iifname "{device}" accept' for device in admitted),
        *(f'oifname "{interface}" drop' for interface in interfaces),
    )
    return chain("forward", rules, hook="filter hook forward priority -6; policy accept")
