"""The host itself in networks: its programs reach services and endpoints there, but no endpoint the host.

    option host_networks --> one attachment a network --> an interface of the host, with an address of its own

In the network the host is an endpoint like others, so services answer it at their virtual addresses, by the
same flows. Its port is in a group that denies all incoming traffic. It gets routes only to the network's own
subnets. A network is refused if the host reaches one of its subnets otherwise: tenants may use any addresses.

Security groups treat the host like any client. Using the host's own address would need NAT in each network.
"""

import asyncio
import hashlib
import os
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from ipaddress import ip_network
from itertools import product

import msgspec
import structlog

from plait.agent.frontend import Site
from plait.agent.part import Part
from plait.frontends.attachment_spec import Attached, AttachmentSpec, Veth
from plait.frontends.attachments import REFUSALS, TROUBLE, Attachments
from plait.intent import Intent, PortSpec
from plait.intent.errors import Taken
from plait.model.addresses import HOST_MACS, is_host_mac
from plait.model.entities import DEFAULT_PROJECT, Port
from plait.model.host_uplink import DEVICE
from plait.model.messages import Message
from plait.model.view.records import Key
from plait.net import links
from plait.net.links import LinkUnusable
from plait.net.threads import to_its_end
from plait.retry import Retry

log = structlog.get_logger("plait.joining")

GROUP = "plait-hosts"
"""Group of the hosts' ports in a project; the first host to join makes it. It denies all incoming traffic."""
_KEYS = "host/"
_LONGEST, _LONGEST_NAME = 12, 63
"""Limits in characters: a network's name in an interface's name (IFNAMSIZ), and a port's name."""
COMPONENT = "networks of the host"


class HostNetworks(Part):
    """Keeps this host's own ports in the configured networks."""

    def __init__(self, site: Site, attachments: Attachments) -> None:
        self._site = site
        self._attachments = attachments
        self._wanted = {
            _KEYS + qualified(network): qualified(network) for network in site.config.host_networks
        }
        self._ports: dict[str, str] = {}
        self._wake = asyncio.Event()
        if self._wanted:
            site.engine.on_dirty(self._view_changed, endpoints=False)

    def _view_changed(self, dirty: set[Key]) -> None:
        """Run again if a port of the host was removed or lost its MAC, or if the tunnels' MTU changed."""
        ours = {key.id for key in dirty if key.kind == "port"} & set(self._ports.values())
        ports = (self._site.engine.view.get(Port, id) for id in ours)
        is_gone = any(port is None or not is_host_mac(port.mac) for port in ports)
        if is_gone or any(key.kind in ("room", "routes") for key in dirty):
            self._wake.set()

    async def run(self) -> None:
        """For ever: join the configured networks, and leave all others."""
        await self._site.engine.gate.opened()
        while True:
            # Problems are retried, because no event reports a network that is created later.
            async for _ in Retry(wake=self._wake):
                self._wake.clear()
                problems = [*await self._leave_networks(), *await self._join_networks()]
                if self._wanted or problems:
                    self._site.engine.faults.set_component(COMPONENT, problems)
                if not problems:
                    break
            await self._wake.wait()

    async def _leave_networks(self) -> list[str]:
        try:
            for key in await self._attachments.keys(_KEYS):
                if key not in self._wanted:
                    await self._attachments.detach(key)
                    log.info("host has left a network", network=key.removeprefix(_KEYS))
        except TROUBLE as error:
            return [f"a network can't be left: {error}"]
        return []

    async def _join_networks(self) -> list[str]:
        problems: list[str] = []
        for key, network in self._wanted.items():
            try:
                attached = await self._attach_host(key, network)
            except (*REFUSALS, OSError) as error:
                problems.append(Message.quoting(error, after=f"this host is not in {network}: "))
            else:
                if self._ports.get(key) != attached.port.id:
                    self._ports[key] = attached.port.id
                    log.info("host is in a network", network=network, addresses=attached.port.ips)
        return problems

    async def _attach_host(self, key: str, network: str) -> Attached:
        project, _, name = network.partition("/")

        async def prepare(intent: Intent) -> list[str]:
            with suppress(Taken):
                await intent.groups.create(GROUP, isolated=True)
            return [subnet.prefix for subnet in await intent.subnets.list(name)]

        prefixes, interface = await self._site.transact(project, prepare), interface_of(network)
        _refuse_overlaps(prefixes, interface)
        port_name = f"host-{self._site.config.host}-{name}"[:_LONGEST_NAME]
        port = PortSpec(name=port_name, network=name, groups=(GROUP,), mac=await self._mac(key))
        attached = await self._attachments.attach(
            key, AttachmentSpec(port=port, project=project, link=Veth(interface=interface))
        )
        # No routes but those to the network's subnets: the host has its own.
        routes = tuple(route for route in attached.config.inside if route.destination in prefixes)
        end = msgspec.structs.replace(attached.config.end, routes=routes)
        await to_its_end(partial(links.set_up, interface, end))
        return attached

    async def _mac(self, key: str) -> str:
        """Return a MAC that marks the port as a host's. An existing port gets it, and keeps its uses."""
        mac, existing = f"{HOST_MACS}:{os.urandom(2).hex(':')}", await self._attachments.get(key)
        if existing is None:
            return mac
        if not is_host_mac((port := existing.port).mac):
            port = await self._site.transact(port.project, lambda intent: intent.ports.set(port.id, mac=mac))
        return port.mac


def interface_of(network: str) -> str:
    """Return the host's interface in a network (PROJECT/NAME): `to-web`, with a digest if need be."""
    project, _, name = network.partition("/")
    if project == DEFAULT_PROJECT and len(name.encode()) <= _LONGEST:
        return f"to-{name}"
    return f"to-{name[:7]}-{hashlib.blake2b(network.encode(), digest_size=2).hexdigest()}"


def _refuse_overlaps(prefixes: Iterable[str], interface: str) -> None:
    """Raises LinkUnusable where the host would lose what it reaches by another interface."""
    # The host uplink gives up a subnet that another device reaches.
    others = [route for route in links.reached() if route.device not in (interface, DEVICE)]
    for own, other in product(map(ip_network, prefixes), others):
        prefix = ip_network(other.prefix)
        if own.version == prefix.version and own.overlaps(prefix):
            raise LinkUnusable(
                f"subnet {own} overlaps {prefix}, which this host reaches by {other.device}: "
                "take the network out of option host_networks, or give it other addresses"
            )


def qualified(network: str) -> str:
    """Return a network of option host_networks as PROJECT/NAME."""
    return network if "/" in network else f"{DEFAULT_PROJECT}/{network}"
