"""Endpoints of this host: plugged into networks, and removed, on behalf of container engines and other
callers.

    attach(key, wanted):  a link --> a port --> up --> the endpoint's end is set up

The caller's key names an attachment. The host's device name is derived from it, the claim of that
device names the port, and the link's alias has the key: so the agent needs no memory, and finds everything
that a crash leaves. The caller may `mark` an attachment with a name of its own, which the alias keeps, too.

Rule 1: a link and its port belong together. One without the other is removed (`run`).
Rule 2: operations on one attachment never overlap.
Rule 3: nothing is removed because the store is unreachable.
Rule 4: a machine's port lasts until it is unplugged or deleted, so a missing tap is created again.
"""

import asyncio
import hashlib
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import asynccontextmanager, suppress
from functools import partial
from weakref import WeakValueDictionary

import msgspec
import structlog

from plait.agent.frontend import Site
from plait.agent.part import Part
from plait.agent.replica.scope import is_attached
from plait.frontends.attachment_spec import Attached, AttachmentSpec, Tap, Veth
from plait.frontends.endpoint_config import InterfaceConfig, interface_config, refuse_small_mtu
from plait.frontends.engines.reconciler import ContainerReconciler
from plait.frontends.former_addresses import FormerAddresses
from plait.frontends.publishing import network_has_egress, publish
from plait.intent import Intent, IntentError, NotUp, PortSpec
from plait.migrations.ports import is_unrecorded_tap
from plait.model.checks import Invalid
from plait.model.entities import Endpoint, Network, Port, PortState, PortStatus
from plait.model.messages import Message
from plait.model.networks import ipv6_mtu
from plait.model.view.lens import Lens
from plait.model.view.records import Attachment, Key
from plait.net.devices import links
from plait.net.devices.link_notices import LinkNames
from plait.net.devices.links import LinkUnusable
from plait.runtime.retry import LAST_RETRY_S
from plait.runtime.threads import to_its_end
from plait.store import keys
from plait.store.api import Store, StoreError
from plait.store.reads import read_item, read_object

log = structlog.get_logger("plait.attachments")

UP_WITHIN_S = 20.0
"""Limit for an endpoint to come up; then it is removed and refused, with the reason. Less than callers
wait."""

CONFIRMED_WITHIN_S = 10.0
"""After this time a container of Docker's starts without the switch, if it can't be open by that."""

REFUSALS = (IntentError, Invalid, StoreError, LinkUnusable)
"""Errors that refuse an endpoint, with a reason of one line."""
TROUBLE = (IntentError, Invalid, StoreError, OSError)
"""Errors that removing an endpoint may raise; the removal is tried again."""

_INTERNAL_METRIC = 2000
"""The default route of an internal network loses against that of a bridge, which podman may add later."""
_SEE_STATUS = "'plait status' shows what is missing"
_MEETS_WITHIN_S = 2.0
_LET_GO_WITHIN_S = 1.0
_NO_OWNER = -1


def plug_key(project: str, name: str) -> str:
    """Return the key of an endpoint of `plait port plug`."""
    return f"port/{project}/{name}"


def other_end(device: str) -> str:
    """Return the name of a container's end of a link, for as long as that end is on the host."""
    return f"c{device[1:]}"


class Attachments(Part):
    """This host's attachments. Keys are texts of up to 255 bytes, such as `cni/web/4f3a/eth0`."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._links = site.links
        self._host = site.config.host
        self._prefix = f"p{_digest(f'{site.config.ovsdb} {site.config.bridge} {self._host}', 4)}-"
        example = self.device_of("")
        self.link_names = [LinkNames(self._prefix, other_end(self._prefix), len(example))]
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._devices: dict[str, str] = {}
        self.containers = ContainerReconciler(site)
        self.unconfirmed: set[str] = set()
        """The ids of the ports whose containers have started without the switch."""
        self.lost_link_watchers: list[Callable[[Port], None]] = []
        """Each is called before the port of a link that another program has deleted is removed."""
        self._has_refused_link = False
        """The last attempt to create a link has failed."""
        self._is_swept = False
        self._sweeping = asyncio.Lock()
        self.former = FormerAddresses(lambda: site.engine.view.count(Port))
        self._unplugged: set[str] = set()
        """Devices whose ports could not be removed yet."""
        self._has_changed = asyncio.Event()
        site.engine.on_dirty(self._view_changed)
        self._view_changed({Key("port", port.id) for port in site.engine.view.all(Port)})

    def device_of(self, key: str) -> str:
        """The host's end of the attachment's link, whether there is one or not."""
        return self._prefix + _digest(key, 9)

    def link_mtu(self, network: str) -> int | None:
        """Return the MTU of a new link in a network (an id); None if the replica lacks that."""
        known = self._site.own.records.find(Network, keys.network(network))
        mtu_bytes = None if known is None else self._site.engine.view.mtu_bytes(known)
        # Below IPv6's minimum a device has no settings of IPv6, so it could not be sealed.
        return mtu_bytes and max(mtu_bytes, ipv6_mtu.MIN_MTU_BYTES)

    async def attach(self, key: str, wanted: AttachmentSpec) -> Attached:
        """Plug an endpoint in. An existing one stays if it matches `wanted`, and is replaced if it differs.

        Raises IntentError (NotUp: not in time), Invalid, StoreError, LinkUnusable; then nothing is left.
        """
        if len(key.encode()) > links.MAX_ALIAS_BYTES:
            raise Invalid(
                f"the name of attachment {key[:40]}... is longer than {links.MAX_ALIAS_BYTES} bytes"
            )
        device = self.device_of(key)
        await self._sweep()
        async with self._alone(device):
            if await self._may_exist(device):
                if (existing := await self._existing(device, wanted)) is not None:
                    return existing
                await self._remove(device)
            async with self._whole(key, device):
                return await self._come_up(device, await self._claim(device, key, wanted), wanted, None)

    async def promise(self, key: str, project: str, spec: PortSpec) -> Port | None:
        """As `OwnPorts.promise`, for the port of `begin`; None also if its link might be refused."""
        device = self.device_of(key)
        await self._sweep()
        if self._has_refused_link or not self._site.engine.gate.is_open or await self._may_exist(device):
            return None
        preferred = spec.preferred or self.former.of(device)
        spec = msgspec.structs.replace(spec, host=self._host, device=device, preferred=preferred)
        return await self._site.own.promise(project, spec)

    async def begin(self, key: str, wanted: AttachmentSpec, *, mark: str = "") -> Port:
        """As `attach`, always anew, for callers with work to do before it is up: they call `finish` then.

        Its end of the link is not set up. `mark`: see the method of that name. Raises as `attach`.
        """
        device = self.device_of(key)
        await self._sweep()
        async with self._alone(device):
            if await self._may_exist(device):
                await self._remove(device)
            async with self._whole(key, device):
                return await self._claim(device, f"{key} {mark}" if mark else key, wanted)

    async def finish(self, key: str, port: Port, *, needs_switch: bool = True) -> Attached:
        """Wait until the endpoint of `begin` is up. Raises NotUp; then nothing is left.

        Unless it `needs_switch`, a silent switch leaves the endpoint `unconfirmed` and cut off. In a
        disabled network it stays, and comes up when that is enabled.
        """
        device, timeout_s = self.device_of(key), None if needs_switch else CONFIRMED_WITHIN_S
        async with self._alone(device), self._whole(key, device):
            return await self._come_up(device, port, None, timeout_s)

    async def detach(self, key: str) -> bool:
        """Remove an endpoint and free all its resources; False if there was none.

        While the store is unreachable, the port's record stays; it is removed once the store is back.
        """
        device = self.device_of(key)
        async with self._alone(device):
            existed = await self._undo(device)
        await self._site.own.stored()
        return existed

    async def get(self, key: str) -> Attached | None:
        """An endpoint that is plugged in; None if there is none. Raises StoreError."""
        device = self.device_of(key)
        async with self._alone(device):
            port = await self._port_at(device) if await self._links.exists(device) else None
            if port is None:
                return None
            return Attached(port=port, device=device, config=await self._config_of(port))

    async def set_up(self, attached: Attached, link: Veth, *, is_preferred: bool) -> None:
        """Configure an interface, also again: see `links.set_up`. Raises LinkUnusable."""
        network = Lens(self._site.engine.view).network(attached.port.network)
        metric = _INTERNAL_METRIC if network is not None and network.is_internal else 0
        set_up = partial(links.set_up, namespace=link.namespace, is_preferred=is_preferred, metric=metric)
        await to_its_end(partial(set_up, link.interface, attached.config.end))

    async def port(self, key: str) -> Port | None:
        """Return the port of an attachment, whether or not it is up. Raises StoreError."""
        return await self._port_at(self.device_of(key))

    async def mark(self, key: str, mark: str) -> None:
        """Keep `mark`, a word, with an attachment for as long as its link exists. Raises LinkUnusable."""
        await self._links.set_alias(self.device_of(key), f"{key} {mark}")

    async def keys(self, prefix: str) -> dict[str, str]:
        """Return the keys of this host's attachments with a link that begin with `prefix`, and their marks
        (empty: none). Raises OSError."""
        found = await self._links.aliases(self._prefix)
        split = (alias.partition(" ") for alias in sorted(found.values()) if alias.startswith(prefix))
        return {key: mark for key, _, mark in split}

    # -- one attachment

    async def _may_exist(self, device: str) -> bool:
        """Whether this host knows of a link or a port for the device."""
        return await self._links.exists(device) or device in self._devices.values()

    @asynccontextmanager
    async def _whole(self, key: str, device: str) -> AsyncIterator[None]:
        """Complete the work of the block in time, or remove the endpoint. Raises NotUp."""
        try:
            async with asyncio.timeout(UP_WITHIN_S):
                yield
        except BaseException as error:
            await asyncio.shield(self._undo(device))
            if isinstance(error, Exception):
                await self._site.own.stored()
            if isinstance(error, TimeoutError):
                raise NotUp(f"{key} is not up after {UP_WITHIN_S:g} s", _SEE_STATUS) from None
            raise

    async def _claim(self, device: str, alias: str, wanted: AttachmentSpec) -> Port:
        await self._site.engine.gate.opened()
        await self._make_link(device, alias, wanted.link, wanted.port.network)
        self._unplugged.discard(device)
        # A port resolves the names of all networks in its namespace, except those of auxiliary ports.
        link, namespace = wanted.link, None
        if isinstance(link, Veth) and not wanted.port.is_auxiliary:
            namespace = link.namespace or wanted.port.namespace
        preferred = wanted.port.preferred or self.former.take(device)
        spec = msgspec.structs.replace(
            wanted.port, host=self._host, device=device, namespace=namespace, preferred=preferred
        )
        if isinstance(link, Tap):
            spec = msgspec.structs.replace(spec, tap_owner=_NO_OWNER if link.owner is None else link.owner)
        port = await self._site.create_port(wanted.project, spec, is_owned=wanted.is_owned)
        if wanted.published and wanted.external is not None:
            await publish(self._site, port, wanted.published, wanted.external)
        return port

    async def _come_up(
        self, device: str, port: Port, wanted: AttachmentSpec | None, timeout_s: float | None
    ) -> Attached:
        """As `_configure`. Raises NotUp at once if the store refuses the port meanwhile."""
        own = self._site.own

        def end_if_lost(changed: Collection[str]) -> None:
            if port.id in own.lost and waiting.when() is None:
                waiting.reschedule(0)

        with suppress(TimeoutError):
            async with asyncio.timeout(0 if port.id in own.lost else None) as waiting:
                own.records.watchers.append(end_if_lost)
                try:
                    return await self._configure(device, port, wanted, timeout_s)
                finally:
                    own.records.watchers.remove(end_if_lost)
        raise NotUp(own.lost.get(port.id, f"port {port.name!r} is not up"), "start the container again")

    async def _configure(
        self, device: str, port: Port, wanted: AttachmentSpec | None, timeout_s: float | None
    ) -> Attached:
        """Wait until the port is up; meanwhile set up the endpoint's end of the link if `wanted` is given.

        After `timeout_s` the port is left unconfirmed.
        """
        await self._meet_others(port)
        attached = Attached(port=port, device=device, config=await self._config_of(port))
        network = self._site.engine.view.get(Network, port.network)
        if network is not None and any(":" in address for address in port.ips):
            refuse_small_mtu(self._site.engine.view, network)
        if wanted is not None:
            await self._set_up(wanted, attached)
        is_owned = wanted is None or wanted.is_owned
        try:
            async with asyncio.timeout(timeout_s):
                status = await (self._in_force(port) if is_owned else self._site.ports.decided(port))
        except TimeoutError:
            self.unconfirmed.add(port.id)
            self.containers.queue.add(port.id, self._await_switch)
            return attached
        if status.state is PortState.DOWN and (wanted is None or (port.workload and not port.enabled)):
            return attached  # Its network or its container is disabled.
        if status.state is not PortState.UP:
            raise NotUp(f"port {port.name!r} can't be used", status.reason)
        if self._site.host_uplink is not None and network is not None and network.is_host_routed:
            await self._site.host_uplink.routed(network.id, port.id)
        return attached

    async def _in_force(self, port: Port) -> PortStatus:
        """Wait for the switch; also for a store that answers, if other hosts have no other source."""
        own, reporting = self._site.own, self._site.ports
        others = self._site.engine.view.members("endpoints", port.network).values()
        # Only the store can say which of two ports has a MAC.
        has_twin = any(isinstance(e, Endpoint) and e.mac == port.mac and e.host != port.host for e in others)
        is_stored = await (own.stored() if has_twin else own.shared())
        if own.records.port(port.id) is None:
            raise NotUp(own.lost.get(port.id, f"port {port.name!r} was deleted"), "start the container again")
        status = await reporting.in_force(port)
        if status.state is PortState.DOWN:
            return status
        with suppress(TimeoutError):
            async with asyncio.timeout(_MEETS_WITHIN_S):
                return await reporting.decided(port) if is_stored else status
        return status

    async def _await_switch(self, id: str) -> bool:
        """Report a port until the switch has confirmed it, or it is removed."""
        queue = self.containers.queue
        while (port := self._site.own.records.port(id)) is not None:
            problem = f"container {port.container_name or port.name!r} is cut off until the switch answers"
            queue.report(id, self._await_switch, [Message(problem, "check that Open vSwitch runs")])
            with suppress(TimeoutError):
                async with asyncio.timeout(LAST_RETRY_S):
                    await self._site.ports.in_force(port)
                    break
        self.unconfirmed.discard(id)
        queue.report(id, self._await_switch, ())
        return True

    async def _meet_others(self, port: Port) -> None:
        """Wait for the other endpoints of a network that is new on this host: they arrive a moment later."""
        if self._site.others is None:
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(_MEETS_WITHIN_S):
                await self._site.others.complete(port.network)

    async def _make_link(self, device: str, alias: str, link: Veth | Tap, network: str) -> None:
        if isinstance(link, Tap):
            await to_its_end(partial(links.make_tap, device, alias=alias, owner=link.owner))
            return
        offload, mtu_bytes = self._site.takes_offloads(), link.mtu_bytes or self.link_mtu(network)
        try:
            await self._links.make_veth(device, link.interface, alias, link.namespace, offload, mtu_bytes)
        except LinkUnusable:
            self._has_refused_link = True
            raise
        self._has_refused_link = False

    async def _set_up(self, wanted: AttachmentSpec, attached: Attached) -> None:
        """Configure the endpoint's interface; the default route goes to a network with egress.

        Answers to connections by published ports must leave by the network that these came in by.
        """
        if isinstance(wanted.link, Veth) and wanted.link.namespace is not None:
            is_preferred = bool(wanted.published) or await self._is_only_egress(attached.port)
            await self.set_up(attached, wanted.link, is_preferred=is_preferred)

    async def _is_only_egress(self, port: Port) -> bool:
        """Whether a container in several networks leaves by this one, as the only one with egress."""
        view = self._site.engine.view
        beside = view.members("ports of namespace", port.namespace or "").values()
        others = [other for other in beside if isinstance(other, Port) and other.id != port.id]
        if not others or not await network_has_egress(self._site, port.project, port.network):
            return False
        return not any(
            [await network_has_egress(self._site, other.project, other.network) for other in others]
        )

    async def _config_of(self, port: Port) -> InterfaceConfig:
        """Wait for the port's network, which reaches this host a moment after a change. Raises NotUp."""
        try:
            async with asyncio.timeout(UP_WITHIN_S):
                while (found := interface_config(Lens(self._site.engine.view), port)) is None:
                    self._has_changed.clear()
                    await self._has_changed.wait()
        except TimeoutError:
            raise NotUp(f"nothing is known here of the network of port {port.name!r}", _SEE_STATUS) from None
        return found

    async def _existing(self, device: str, wanted: AttachmentSpec) -> Attached | None:
        """Return the existing attachment if it matches `wanted`."""
        port = await self._port_at(device)
        if port is None or not (await self._links.exists(device) or self._restore_tap(port)):
            return None
        if not await self._matches(port, wanted):
            return None
        attached = Attached(port=port, device=device, config=await self._config_of(port))
        await self._set_up(wanted, attached)
        return attached

    def _has_tap(self, port: Port) -> bool:
        return port.namespace is None and (
            port.tap_owner is not None
            or is_unrecorded_tap(port, self.device_of(plug_key(port.project, port.name)))
        )

    def _restore_tap(self, port: Port) -> bool:
        """Create a machine's tap if it is missing; return False for other ports. Raises LinkUnusable."""
        if port.device is None or port.device in self._unplugged or not self._has_tap(port):
            return False
        if self._site.has_agent and not links.exists(port.device):  # A controller is on another machine.
            view, owner = self._site.engine.view, None if port.tap_owner == _NO_OWNER else port.tap_owner
            links.make_tap(port.device, alias=plug_key(port.project, port.name), owner=owner)
            if (network := view.get(Network, port.network)) and (mtu_bytes := view.mtu_bytes(network)):
                links.set_mtu(port.device, mtu_bytes)
            log.info("tap created again", port=port.name, device=port.device)
        return True

    async def _matches(self, port: Port, wanted: AttachmentSpec) -> bool:
        spec, link = wanted.port, wanted.link
        if isinstance(link, Veth) and not links.exists(link.interface, link.namespace):
            return False

        async def look_up(intent: Intent) -> tuple[Network, set[str]]:
            network = await intent.networks.get(spec.network)
            return network, {(await intent.groups.get(group)).id for group in spec.groups}

        network, groups = await self._site.transact(wanted.project, look_up)
        return (
            (port.project, port.network) == (wanted.project, network.id)
            and spec.name in (None, port.name)
            and spec.mac in (None, port.mac)
            and spec.qos in (None, port.qos)
            and set(spec.addresses or ()) <= set(port.ips)
            and set(spec.aliases) <= set(port.aliases)
            and groups <= set(port.groups)
        )

    async def _undo(self, device: str) -> bool:
        """As `_remove`; a port that can't be removed now is removed later, because it has no link then."""
        try:
            return await self._remove(device)
        except TROUBLE as error:
            log.warning("port can't be removed yet, trying again", device=device, reason=str(error))
            self._unplugged.add(device)
            self._check_later(device)
            return True

    async def _remove(self, device: str) -> bool:
        """False if there is neither link nor port. Raises StoreError; then the link is gone, the port not."""
        try:
            port = await self._port_at(device)
            if port is not None:
                await self._delete(device, port)
                await self._let_go(port)
        finally:
            had_link = await self._links.remove(device)
        self._unplugged.discard(device)
        return had_link or port is not None

    async def _delete(self, device: str, port: Port) -> None:
        self.containers.forget_port(port.id)
        below = self._site.engine.view.members("subports", port.id).values()
        subports = [subport for subport in below if isinstance(subport, Port) and self._has_tap(port)]
        await self._site.delete_port(port, subports)
        self.former.remember(device, port)

    async def _let_go(self, port: Port) -> None:
        """Wait a moment until the switch has released the device, because it logs an error otherwise."""
        with suppress(TimeoutError):
            async with asyncio.timeout(_LET_GO_WITHIN_S):
                while self._site.engine.view.get(Attachment, port.id) is not None:
                    self._has_changed.clear()
                    await self._has_changed.wait()

    async def _port_at(self, device: str, store: Store | None = None) -> Port | None:
        """Return the port that has the device; by default from the replica, if any. Raises StoreError."""
        own, claim = self._site.own, keys.device(self._host, device)
        store = store or (own.records if own.replica.is_active else own.replica)
        if (owner := await read_item(store, claim)) is None:
            return None
        port, _ = await read_object(store, Port, keys.bound(self._host, owner.value.decode()))
        return port

    def _alone(self, device: str) -> asyncio.Lock:
        return self._locks.setdefault(device, asyncio.Lock())

    # -- leftovers

    async def run(self) -> None:
        """For ever: remove links without a port, and ports without a link."""
        await self._site.engine.gate.opened()
        with self._links.watching(self._links_removed):
            # Without a pause, so that the taps exist before the agent is ready and libvirt starts.
            for port in (known for known in self._site.engine.view.all(Port) if known.id in self._devices):
                with suppress(LinkUnusable, OSError):  # `_settle` tries again.
                    self._restore_tap(port)
            self._check_later(*self._devices.values(), *await self._links.aliases(self._prefix))
            await asyncio.Future()

    async def _sweep(self) -> None:
        """Remove the ports of the last boot, once, because their containers need what they hold."""
        own = self._site.own
        async with self._sweeping:
            if self._is_swept or not own.replica.is_active:
                return
            await own.loaded()
            ports = own.records.find_all(Port, keys.bound.prefix(self._host))
            linked = await self._links.aliases(self._prefix) if ports else {}
            for port in (known for known in ports if is_attached(known) and not self._has_tap(known)):
                if port.device and port.device.startswith(self._prefix) and port.device not in linked:
                    await self._delete(port.device, port)
            self._is_swept = True

    async def _settle(self, device: str) -> bool:
        try:
            await self._sweep()
            await self._remove_leftover(device)
        except (IntentError, Invalid, LinkUnusable) as error:
            log.warning("leftovers can't be removed, trying again", reason=str(error))
            return False
        return True

    async def _remove_leftover(self, device: str) -> None:
        async with self._alone(device):
            has_link = await self._links.exists(device)
            if has_link == (device in self._devices.values()):
                return
            port = await self._port_at(device)
            if has_link == (port is not None) or (port is not None and self._restore_tap(port)):
                return
            # A replica that could not be saved lacks ports, so the store has to confirm that none exists.
            if has_link and await self._port_at(device, self._site.store) is not None:
                raise StoreError(f"the store still has the port of {device}")
            if port is not None:
                for watcher in self.lost_link_watchers:
                    watcher(port)
            await self._remove(device)
            log.info("leftover removed", device=device, was="a link" if has_link else "a port")

    def _links_removed(self, devices: list[str] | None) -> None:
        self._check_later(*(self._devices.values() if devices is None else devices))

    def _view_changed(self, dirty: set[Key]) -> None:
        self._has_changed.set()
        for key in dirty:
            if key.kind != "port":
                continue
            port = self._site.engine.view.get(Port, key.id)
            if port is not None and port.device is not None and port.device.startswith(self._prefix):
                if key.id not in self._devices:
                    self._check_later(port.device)  # A late commit or a restore may have brought it back.
                self._devices[key.id] = port.device
            elif key.id in self._devices:
                self._check_later(self._devices.pop(key.id))

    def _check_later(self, *devices: str) -> None:
        for device in devices:
            if device.startswith(self._prefix):
                self.containers.queue.add(device, self._settle)


def _digest(text: str, digits: int) -> str:
    return hashlib.blake2b(text.encode(), digest_size=8).hexdigest()[:digits]
