"""Gives the host's kernel its part of the host uplink. `UNUSABLE` is that of `machine.py`."""

import re
import shutil
from collections.abc import Collection, Sequence
from functools import partial

from plait.agent.host_uplink.desired import DesiredUplink, HostPort
from plait.model.security.policy import Protocol
from plait.net.devices import links
from plait.net.devices.isolation import seal
from plait.net.devices.links import LinkUnusable
from plait.net.devices.namespaces import NamespaceUnusable
from plait.net.host_uplink import docker_dns, firewalls, forwarding, link
from plait.net.host_uplink.ruleset import HOST_NETWORKS, TABLE, Ruleset
from plait.net.ip.netlink import all_addresses
from plait.net.netfilter import conntrack, nftables

_ENGINES_BRIDGE = re.compile(r"docker0|docker_gwbridge|br-[0-9a-f]{12}|(cni-)?podman[0-9]+")


class KernelUplink:
    """Gives the host's kernel the desired state of the host uplink. Calls block.

    `owner` marks the link, and `mesh` is the prefix of its mesh, if any. `addresses`: the host's own, at
    which clients reach published ports. `named_bridges`: Docker's, which may have any name.
    `has_resolver`: the host's resolver runs, and forwards to Docker's servers. `link_local`: see `LiveHost`.

    For safety, the ruleset is installed before forwarding is switched on.
    """

    def __init__(self, owner: str, mesh: str | None, *, has_resolver: bool = False) -> None:
        self.named_bridges = frozenset[str]()
        self._has_resolver = has_resolver
        self.addresses: tuple[str, ...] = ()
        self.link_local: tuple[str, ...] = ()
        self.owner = owner
        self._mesh = mesh
        self._table = nftables.Table(TABLE)
        self._ruleset: Ruleset | None = None
        self._routed: set[str] = set()

    def ensure_link(self, desired: DesiredUplink, *, is_userspace: bool) -> None:
        """Create the link, with its addresses and routes. Raises `UNUSABLE`."""
        link.ensure(
            self.owner, desired.exits, desired.routed, mtu_bytes=desired.mtu_bytes, is_userspace=is_userspace
        )
        if is_userspace and (reason := seal([link.TO_SWITCH]).get(link.TO_SWITCH)):
            raise LinkUnusable(f"device {link.TO_SWITCH} can't be isolated from its host: {reason}")
        self.addresses, self.link_local = link.public_addresses(), link.link_local_addresses()

    def ensure_rules(
        self,
        desired: DesiredUplink,
        held: Sequence[HostPort],
        *,
        is_suspect: bool,
        closed: Collection[HostPort] = (),
    ) -> None:
        """Translate and forward. `is_suspect`: another program may have changed rules. Raises `UNUSABLE`.

        The ports that are `closed` serve only the host itself.
        """
        if shutil.which("nft") is None:
            raise NamespaceUnusable("nft is missing: apt-get install nftables")
        bridges = _engines_bridges(self.named_bridges)
        ruleset = Ruleset(
            exits=desired.exits,
            published={port.listener: port.target for port in held if port.is_translated},
            closed=frozenset(port.listener for port in held if port in closed),
            tunnel_ports=desired.tunnel_ports,
            mesh=self._mesh,
            closed_devices=(HOST_NETWORKS, *bridges),
            engines_bridges=bridges,
            guard=forwarding.guard(desired.forwarded),
            docker_dns=docker_dns.next_server(),
            resolved_bridges=bridges if self._has_resolver and docker_dns.needs_resolver() else None,
        )
        before, self._ruleset = self._ruleset, None
        is_intact = self._table.ensure(*ruleset.chains(), is_suspect=is_suspect or before is None)
        forwarding.switch_on(desired.forwarded)
        routed = {subnet.prefix for subnet in desired.routed}
        if not is_intact or before is None or _leaves_stale(before, ruleset):
            own = ruleset.routed_addresses() | (before or ruleset).routed_addresses() | all_addresses()
            conntrack.delete_of_host(partial(ruleset.is_stale, own=own, routed=routed | self._routed))
        self._ruleset, self._routed = ruleset, routed


def remove_from_kernel(owner: str) -> None:
    """Remove the link and all rules, if they are this owner's. Raises `UNUSABLE`."""
    if not link.belongs_to(owner):
        return
    forwarding.switch_off()
    firewalls.close_all()
    nftables.Table(TABLE).remove()
    links.remove(link.TO_SWITCH)


def _engines_bridges(named: frozenset[str]) -> tuple[str, ...]:
    """Return the bridges of container engines. Their networks are isolated from all others."""
    named -= link.default_devices()  # Docker can also use the bridge of the host's default route.
    return tuple(sorted(name for name in links.bridges() if name in named or _ENGINES_BRIDGE.fullmatch(name)))


def _leaves_stale(before: Ruleset, after: Ruleset) -> bool:
    """Return whether connections may outlast their rule. The switch cuts those that it translates itself."""
    removed = {to.address for _, to in before.published.items() - after.published.items()}
    return _udp_translations(before) != _udp_translations(after) or not removed.issubset(
        before.exits.values()
    )


def _udp_translations(ruleset: Ruleset) -> object:
    return ruleset.exits, {at: to for at, to in ruleset.published.items() if at.protocol is Protocol.UDP}
