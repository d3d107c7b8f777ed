"""The host itself in networks: its programs reach services and endpoints there, but no endpoint the host.

    option host_networks --> one attachment a network --> an interface of the host, with an address of its own

In the network the host is an endpoint like others, so services answer it at their virtual addresses, by the
same flows. Its port is in a group that denies all incoming traffic. It gets routes only to the network's own
subnets. A network is refused if the host reaches one of its subnets otherwise: tenants may use any addresses.

Security groups treat the host like any client. Using the host's own address would need NAT in each network.
An interface is up only behind `host_networks_guard.py`, which drops the packets that the host forwards.
"""

import asyncio
import hashlib
import os
import socket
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
from plait.model.entities import DEFAULT_PROJECT, Port
from plait.model.messages import Message
from plait.model.networks.addresses import HOST_MACS, PODS_NETWORK, is_host_mac
from plait.model.routing.host_uplink import DEVICE
from plait.model.view.records import Key
from plait.net.devices import links
from plait.net.devices.links import LinkUnusable
from plait.net.devices.namespaces import NamespaceUnusable, run
from plait.net.netfilter import host_networks_guard, nftables
from plait.runtime.retry import Retry
from plait.runtime.tasks import notices, until_one_ends
from plait.runtime.threads import to_its_end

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
        self._prefixes: dict[str, list[str]] = {}
        self._wake = asyncio.Event()
        self._guard = nftables.Table(host_networks_guard.TABLE)
        self._foreign = nftables.ForeignChanges()
        self._guard_problem: str | None = None
        self._is_guard_suspect = asyncio.Event()
        self._linking = asyncio.Lock()
        if self._wanted:
            site.engine.on_dirty(self._view_changed, endpoints=False)

    def _view_changed(self, dirty: set[Key]) -> None:
        """Run again if a port of the host was removed or lost its MAC, or if the tunnels' MTU changed."""
        ours = {key.id for key in dirty if key.kind == "port"} & set(self._ports.values())
        ports = (self._site.engine.view.get(Port, id) for id in ours)
        is_gone = any(port is None or not is_host_mac(port.mac) for port in ports)
        if is_gone or any(key.kind in ("room", "routes", "subnet") for key in dirty):
            self._wake.set()

    async def run(self) -> None:
        """For ever: join the configured networks, and leave all others."""
        if not self._wanted:
            await self._keep_networks()
            return
        with notices({nftables.subscribe: self._read_notices}):
            await self._write_guard()
            await until_one_ends(self._keep_guard(), self._keep_networks())

    def _read_notices(self, changes: socket.socket) -> None:
        try:
            tables = {table for table, _ in self._foreign.chains(changes.recv(1 << 16, socket.MSG_DONTWAIT))}
        except OSError:  # ENOBUFS: notices were lost.
            tables = {host_networks_guard.NAME}
        if host_networks_guard.NAME in tables:
            self._is_guard_suspect.set()

    async def _keep_guard(self) -> None:
        """Restore the table after a firewall's reload. Unlike joining, this never waits for the store."""
        while True:
            if self._guard_problem is None:
                await self._is_guard_suspect.wait()
            async for _ in Retry():
                await self._write_guard()
                if self._guard_problem is None:
                    break

    async def _write_guard(self) -> None:
        """Write the table, or else take the interfaces down."""
        self._is_guard_suspect.clear()
        interfaces, problem = list(map(interface_of, self._wanted.values())), None
        chain = host_networks_guard.forward_chain(interfaces, self._site.config.host_networks_from)
        async with self._linking:
            try:
                await to_its_end(partial(self._guard.write, chain))
            except NamespaceUnusable as error:
                problem = " ".join(str(error).split())
                for interface in filter(links.exists, interfaces):
                    links.set_state(interface, is_up=False)
            if problem != self._guard_problem:
                self._guard_problem = problem
                self._wake.set()

    async def _keep_networks(self) -> None:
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
            joined = await self._attachments.keys(_KEYS)
            for key in joined:
                if key not in self._wanted:
                    await self._attachments.detach(key)
                    log.info("host has left a network", network=key.removeprefix(_KEYS))
            if joined and not self._wanted:
                await to_its_end(self._guard.remove)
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
        refuse_overlaps(network, prefixes, links.reached())
        port_name = f"host-{self._site.config.host}-{name}"[:_LONGEST_NAME]
        port = PortSpec(name=port_name, network=name, groups=(GROUP,), mac=await self._mac(key))
        attached = await self._attachments.attach(
            key, AttachmentSpec(port=port, project=project, link=Veth(interface=interface))
        )
        # No routes but those to the network's subnets: the host has its own.
        routes = tuple(route for route in attached.config.inside if route.destination in prefixes)
        end = msgspec.structs.replace(attached.config.end, routes=routes)
        async with self._linking:
            if self._guard_problem is not None:
                raise LinkUnusable(
                    f"its filter can't be written ({self._guard_problem}): see that 'nft list ruleset' works"
                )
            await to_its_end(partial(links.set_up, interface, end))
        for prefix in {*self._prefixes.get(key, ())} - {*prefixes}:
            await to_its_end(partial(run, "ip", "route", "del", prefix, "dev", interface, may_fail=True))
        self._prefixes[key] = prefixes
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


def refuse_overlaps(network: str, prefixes: Iterable[str], routes: Iterable[links.Reached]) -> None:
    """Raises LinkUnusable where the host would lose what it reaches by another interface.

    Providers route all of 10.0.0.0/8 to their gateway, and Kubernetes takes its ranges out of that.
    """
    interface, is_of_pods = interface_of(network), network.endswith(f"/{PODS_NETWORK}")
    # The host uplink gives up a subnet that another device reaches.
    others = [route for route in routes if route.device not in (interface, DEVICE)]
    for own, other in product(map(ip_network, prefixes), others):
        prefix = ip_network(other.prefix)
        if is_of_pods and other.has_gateway and prefix.prefixlen < own.prefixlen:
            continue
        if own.version == prefix.version and own.overlaps(prefix):
            raise LinkUnusable(
                f"subnet {own} overlaps {prefix}, which this host reaches by {other.device}: "
                "take the network out of option host_networks, or give it other addresses"
            )


def qualified(network: str) -> str:
    """Return a network of option host_networks as PROJECT/NAME."""
    return network if "/" in network else f"{DEFAULT_PROJECT}/{network}"
