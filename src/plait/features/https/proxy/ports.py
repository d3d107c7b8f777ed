"""The proxy's ports: its public one, and one in each network that has a service with a host name.

Methods raise IntentError, Invalid, StoreError, LinkUnusable, OSError.
"""

from collections.abc import Collection
from contextlib import suppress
from functools import partial

from plait.agent.frontend import Site
from plait.agent.replica.scope import of_network
from plait.features.https.model import (
    DEVICES_GROUP,
    GROUP,
    HTTP_PORT,
    HTTPS_PORT,
    PROXY_NETWORK,
    PROXY_PROJECT,
)
from plait.features.https.proxy.addresses import MAX_PROXIES, PUBLIC
from plait.features.https.proxy.namespace import PUBLIC_INTERFACE
from plait.features.https.settings import ProxySettings
from plait.frontends.attachment_spec import Attached, AttachmentSpec, Veth
from plait.frontends.attachments import Attachments
from plait.frontends.engines.labels import shortened
from plait.frontends.engines.provisioning import give_up
from plait.frontends.publishing import publish_here
from plait.intent import Intent, IntentError, NotFound, PortSpec, Taken, egress
from plait.intent.errors import Full
from plait.intent.external.publishing import PortNumber
from plait.intent.lookup.physical_networks import find_host_uplink
from plait.intent.lookup.uses import uses_of
from plait.model import checks
from plait.model.entities import Network, Port
from plait.model.security.policy import Direction, Protocol
from plait.net.devices import links
from plait.net.host_uplink.link import versions
from plait.runtime.threads import to_its_end

_KEYS = "proxy/"
_LAST_ADDRESSES = 32


def interface_in(network: str) -> str:
    """Return the proxy's interface in a network (an id)."""
    return f"net-{network}"


class ProxyPorts:
    """The attachments of the proxy's namespace. `known`: by interface, those that need no look-up."""

    def __init__(self, site: Site, attachments: Attachments, namespace: str) -> None:
        self._site = site
        self._attachments = attachments
        self._namespace = namespace
        self.known: dict[str, Attached] = {}

    async def public(self, settings: ProxySettings) -> Attached:
        """Return the public port once it is up, and has the host's ports for HTTP and HTTPS."""
        if (uplink := await find_host_uplink(self._site.own.records)) is None:
            raise IntentError("the proxy needs the host uplink", "run 'plait host-uplink enable'")
        if (attached := await self._existing(PUBLIC_INTERFACE)) is None:
            attached = self.known[PUBLIC_INTERFACE] = await self._create_public(uplink)
        wanted = {(settings.http_port, HTTP_PORT), (settings.https_port, HTTPS_PORT)}
        uses = await uses_of(self._site.own.records, attached.port.id)
        present = {(each.number, each.target_port): each.id for each in uses.publications}
        missing = [
            PortNumber(number, None if number == target else target)
            for number, target in sorted(wanted - present.keys())
        ]
        try:
            await publish_here(self._site, attached.port, missing, uplink.id)
        except Taken as error:
            remedy = (
                "free it, or run behind that program with --http-port and --https-port of 'plait proxy setup'"
            )
            raise Taken(error.problem, remedy) from None
        if former := [present[ports] for ports in present.keys() - wanted]:
            await self._site.own.intent(PROXY_PROJECT).published.unpublish_all(former)
        return attached

    async def in_network(self, project: str, id: str) -> Attached:
        """Return the port in a network. It may not be up yet: a port that stays down shows in the status."""
        interface = interface_in(id)
        if (attached := await self._existing(interface)) is not None:
            return attached
        intent = await self._replicate(interface, project, id)
        await self._site.transact(project, _create_group)
        network = await intent.networks.get(id)
        prefixes = [checks.prefix(each.prefix) for each in await intent.subnets.list(id)]
        # Containers keep the low addresses: those that they had before a restart, or that `--ip` will name.
        last = (each[-n] for each in prefixes for n in range(2, min(_LAST_ADDRESSES, each.num_addresses)))
        spec = PortSpec(
            name=shortened(f"proxy-{self._site.config.host}-{network.name}"),
            network=id,
            groups=(GROUP,),
            preferred=tuple(map(str, last)),
            is_auxiliary=True,
        )
        await self._attachments.begin(_KEYS + interface, self._spec(interface, project, spec))
        if (attached := await self._existing(interface)) is None:
            raise NotFound(f"port {spec.name!r} was deleted at once", "wait for the agent to create it again")
        return attached

    async def serve_devices(self, port: Port, names: Collection[str]) -> None:
        """Let a port answer to the host names that are served to its network's devices."""
        port = self._site.own.records.port(port.id) or port
        if names:
            await self._site.transact(port.project, _create_devices_group)
        if set(names) != set(port.aliases):
            groups = (GROUP, DEVICES_GROUP) if names else (GROUP,)
            await self._site.own.intent(port.project).ports.set(
                port.id, aliases=tuple(sorted(names)), groups=groups
            )

    async def keep_only(self, interfaces: Collection[str]) -> None:
        """Remove all other ports."""
        for key in await self._attachments.keys(_KEYS):
            if (interface := key.removeprefix(_KEYS)) not in interfaces:
                self.known.pop(interface, None)
                await self._attachments.detach(key)
        self._site.own.replica.drop(_KEYS, but={_KEYS + interface for interface in interfaces})

    async def remove(self) -> None:
        """Remove all ports, and with the last proxy also the public network."""
        await self.keep_only(())
        # Only the store knows whether other hosts' proxies use the network.
        intent = Intent(self._site.store, project=PROXY_PROJECT)
        with suppress(NotFound):
            await give_up(intent, (await intent.networks.get(PROXY_NETWORK)).id)

    async def _existing(self, interface: str) -> Attached | None:
        if interface not in self.known:
            is_linked = await to_its_end(partial(links.exists, interface, self._namespace))
            if not is_linked or (attached := await self._attachments.get(_KEYS + interface)) is None:
                return None
            self.known[interface] = attached
        return self.known[interface]

    async def _create_public(self, uplink: Network) -> Attached:
        network = await self._site.transact(PROXY_PROJECT, partial(_public_network, uplink=uplink))
        intent, key = (
            await self._replicate(PUBLIC_INTERFACE, PROXY_PROJECT, network.id),
            _KEYS + PUBLIC_INTERFACE,
        )
        subnets = [each for each in await intent.subnets.list(network.id) if each.version in versions()]
        spec = PortSpec(
            name=shortened(f"proxy-{self._site.config.host}"),
            network=network.id,
            subnets=tuple(each.id for each in subnets),
        )
        try:
            port = await self._attachments.begin(key, self._spec(PUBLIC_INTERFACE, PROXY_PROJECT, spec))
        except Full:
            raise Full(f"{MAX_PROXIES} hosts have a proxy, which is the limit", "remove one") from None
        return await self._attachments.finish(key, port)

    async def _replicate(self, interface: str, project: str, network: str) -> Intent:
        """Return a project in the replica, once that has a network (an id)."""
        self._site.own.replica.keep(_KEYS + interface, of_network(project, network))
        await self._site.own.loaded()
        return self._site.own.intent(project)

    def _spec(self, interface: str, project: str, port: PortSpec) -> AttachmentSpec:
        link = Veth(interface=interface, namespace=self._namespace)
        return AttachmentSpec(port=port, project=project, link=link, is_owned=True)


async def _create_group(intent: Intent) -> None:
    with suppress(Taken):
        await intent.groups.create(GROUP, isolated=True)


async def _create_devices_group(intent: Intent) -> None:
    """Its rules admit any sender, because no group has all devices. The namespace drops the others."""
    with suppress(Taken):
        await intent.groups.create(DEVICES_GROUP, isolated=True)
    for name, number in (("http", HTTP_PORT), ("https", HTTPS_PORT)):
        with suppress(Taken):
            await intent.rules.add(
                DEVICES_GROUP, Direction.INGRESS, name=name, protocol=Protocol.TCP, ports=(number, number)
            )


async def _public_network(intent: Intent, uplink: Network) -> Network:
    with suppress(Taken):
        await intent.networks.create(PROXY_NETWORK, subnets=[str(each) for each in PUBLIC.values()])
    network = await intent.networks.get(PROXY_NETWORK)
    await egress.connect(intent, network, router=None, external=uplink.id)
    return network
