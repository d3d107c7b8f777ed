"""Give the host's kernel the desired state of the host uplink, or remove all of it.

For safety, the ruleset is installed before forwarding is switched on.
"""

import re
import shutil
from collections.abc import Sequence
from functools import partial

from plait.agent.host_uplink.desired import Desired, HostPort
from plait.model.policy import Protocol
from plait.net import conntrack, links, nftables
from plait.net.host_uplink import docker_dns, firewalls, forwarding, link
from plait.net.host_uplink.ruleset import HOST_NETWORKS, TABLE, Ruleset
from plait.net.links import LinkUnusable
from plait.net.namespaces import NamespaceUnusable

UNUSABLE = (LinkUnusable, NamespaceUnusable, OSError)
"""The exceptions that are raised if the host refuses a part."""

_ENGINES_BRIDGE = re.compile(r"docker0|docker_gwbridge|br-[0-9a-f]{12}|(cni-)?podman[0-9]+")


class Kernel:
    """`owner` names this agent, and `mesh` is the prefix of its mesh, if any. Calls block.

    `addresses`: the host's own, at which clients reach published ports.
    """

    def __init__(self, owner: str, mesh: str | None) -> None:
        self.addresses: tuple[str, ...] = ()
        self._owner = owner
        self._mesh = mesh
        self._table = nftables.Table(TABLE)
        self._ruleset: Ruleset | None = None

    def ensure_link(self, desired: Desired, *, is_userspace: bool) -> None:
        """Create the link, with its addresses and routes. Raises `UNUSABLE`."""
        link.ensure(self._owner, desired.exits, mtu_bytes=desired.mtu_bytes, is_userspace=is_userspace)
        self.addresses = link.public_addresses()

    def ensure_rules(self, desired: Desired, held: Sequence[HostPort], *, is_suspect: bool) -> None:
        """Translate and forward. `is_suspect`: another program may have changed rules. Raises `UNUSABLE`."""
        if shutil.which("nft") is None:
            raise NamespaceUnusable("nft is missing: apt-get install nftables")
        ruleset = Ruleset(
            exits=desired.exits,
            published={each.listener: each.relayed.target_number for each in held if each.is_translated},
            tunnel_ports=desired.tunnel_ports,
            mesh=self._mesh,
            closed_devices=(HOST_NETWORKS, *_engines_bridges()),
            guarded=forwarding.guard(desired.forwarded),
            docker_dns=docker_dns.next_server(),
        )
        before, self._ruleset = self._ruleset, None
        is_intact = before is not None and (not is_suspect or self._table.is_intact())
        self._table.write(ruleset.text(), is_intact=is_intact)
        forwarding.switch_on(desired.forwarded)
        if not is_intact or before is None or _udp(before) != _udp(ruleset):
            conntrack.delete_of_host(partial(ruleset.is_stale, own=link.own_addresses()))
        self._ruleset = ruleset
        if is_suspect or before is None:
            firewalls.open_all()


def remove(owner: str) -> None:
    """Remove the link and all rules, if they are this owner's. Raises `UNUSABLE`."""
    if not link.belongs_to(owner):
        return
    forwarding.switch_off(forwarding.guarded())
    if shutil.which("nft") is not None:
        firewalls.close_all()
        nftables.remove(TABLE)
    links.remove(link.TO_SWITCH)


def _engines_bridges() -> list[str]:
    """Return the bridges of container engines. Their networks are isolated from all others."""
    bridges = (name for name, each in links.states().items() if each.kind == "bridge")
    return sorted(filter(_ENGINES_BRIDGE.fullmatch, bridges))


def _udp(ruleset: Ruleset) -> object:
    return ruleset.exits, {at: to for at, to in ruleset.published.items() if at.protocol is Protocol.UDP}
