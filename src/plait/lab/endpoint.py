"""An endpoint: a container as the network sees it, a namespace whose `eth0` is plugged into a host.

The host's side of the link is `device`; the record of the endpoint is one file of the lab, made exclusively,
so that two commands can't make the same one.
"""

import contextlib
import hashlib
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Protocol

import msgspec

from plait.intent import Intent, IntentError, NotFound, PortSpec
from plait.lab import netns
from plait.lab.errors import CommandError, LabError
from plait.lab.frontend import Frontend
from plait.lab.host import LabHost
from plait.lab.journal import Journal
from plait.lab.pinger import Pinger, PingReport
from plait.lab.settings import Settings
from plait.lab.switch import run
from plait.lab.waiting import wait_until
from plait.model import checks
from plait.model.entities import Port, PortStatus
from plait.model.networks.ipv6_mtu import MIN_MTU_BYTES, too_small_for_ipv6
from plait.net.disk.files import replace_file
from plait.net.ovs.vswitch.types import KERNEL

FALLBACK_MTU_BYTES = 1280
"""The MTU if the agent reported none: every IPv6 link supports it (RFC 8200 section 5)."""


class Plug(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration of a container's `eth0`: `addresses` with prefix length; MTU in bytes."""

    mac: str
    addresses: tuple[str, ...]
    mtu_bytes: int


class Record(msgspec.Struct, frozen=True, kw_only=True):
    """A lab's record of an endpoint; `network` and `port` are ids of the store or None."""

    name: str
    host: str
    network: str | None = None
    port: str | None = None
    plug: Plug | None = None


class LabOfEndpoint(Protocol):
    """The part of a `Lab` that its endpoints need."""

    name: str
    settings: Settings
    journal: Journal

    @property
    def frontend(self) -> Frontend: ...

    def host(self, name: str) -> LabHost: ...


class Endpoint:
    """A container of a lab. `addresses` are without prefix length, IPv4 first as they were given."""

    def __init__(self, record: Record, path: Path, lab: LabOfEndpoint) -> None:
        self.record = record
        self.lab = lab
        self.name = record.name
        self.namespace = lab.settings.namespace(record.name)
        self.device = device_name(record.name)
        self._path = path

    @classmethod
    def claim(cls, path: Path, lab: LabOfEndpoint, host: LabHost) -> "Endpoint":
        """Take the name of a new endpoint; nothing else exists yet. Raises LabError if the name is taken."""
        name = checks.name(path.stem, "endpoint")
        record = Record(name=name, host=host.name)
        try:
            fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        except FileExistsError:
            raise LabError(
                f"endpoint {name!r} exists already in lab {lab.name!r}: choose another name"
            ) from None
        with os.fdopen(fd, "wb") as file:
            file.write(msgspec.json.encode(record))
        return cls(record, path, lab)

    @classmethod
    def load(cls, path: Path, lab: LabOfEndpoint) -> "Endpoint":
        return cls(msgspec.json.decode(path.read_bytes(), type=Record), path, lab)

    @property
    def host(self) -> LabHost:
        return self.lab.host(self.record.host)

    @property
    def plug(self) -> Plug:
        if self.record.plug is None:
            raise LabError(f"endpoint {self.name!r} is not configured: remove it and add it again")
        return self.record.plug

    @property
    def mac(self) -> str:
        return self.plug.mac

    @property
    def addresses(self) -> tuple[str, ...]:
        return tuple(address.partition("/")[0] for address in self.plug.addresses)

    @property
    def address(self) -> str:
        """The first address."""
        return self.addresses[0]

    @property
    def v4(self) -> str:
        """The first IPv4 address."""
        return next(address for address in self.addresses if ":" not in address)

    @property
    def v6(self) -> str:
        """The first IPv6 address."""
        return next(address for address in self.addresses if ":" in address)

    def make(self) -> None:
        """Make the namespace and the link into the host, both still without an address."""
        self.lab.journal.new_namespace(self.namespace, of="endpoint")
        netns.ip_batch(
            [f"netns add {self.namespace}", *self._link_commands(self.host)], journal=self.lab.journal.path
        )
        self.host.set_up_quiet(self.device)

    def configure(self, plug: Plug, *, dad: bool = False) -> None:
        """Give `eth0` its MAC, MTU and addresses, and bring it up."""
        self._prepare("eth0", dad=dad)
        netns.ip_batch(["link set lo up", *_setting_up(plug, dad=dad)], namespace=self.namespace)
        self._wait_carrier()
        self._remember(msgspec.structs.replace(self.record, plug=plug))

    def _prepare(self, link: str, *, dad: bool = False) -> None:
        settings = self.lab.settings
        # Without a port, the caller plugs the device directly into a bridge.
        has_no_fast_path = self.record.port is None or self.host.is_agentless
        without = settings.without_offload if has_no_fast_path else settings.without_offload_unless_fast
        netns.configure(
            self.namespace,
            {
                f"ipv6/conf/{link}/accept_ra": 0,
                f"ipv6/conf/{link}/autoconf": 0,
                f"ipv6/conf/{link}/accept_dad": int(dad),
                f"ipv6/conf/{link}/router_solicitations": 0,
            },
            checksums_off=without(link),
        )

    def _wait_carrier(self) -> None:
        # A link drops packets between its getting a carrier and the kernel's noticing it.
        link = ("ip", "-n", self.host.namespace, "-br", "link", "show", self.device)
        wait_until(lambda: " UP " in run(link), f"{self.device} has a carrier")

    def relink(self, host: LabHost) -> None:
        """Take the link out of this host, put a new one into `host`; `eth0` has to be configured again."""
        self._unlink(self.host)
        self._remember(msgspec.structs.replace(self.record, host=host.name))
        netns.ip_batch(self._link_commands(host))
        self.host.set_up_quiet(self.device)

    def connect(self, spec: PortSpec, *, timeout_s: float = 30, dad: bool = False) -> None:
        """Make the port that `spec` describes, wait until its agent reports `up`, and configure `eth0`.

        Raises IntentError (NotUp with what is missing after `timeout_s`; an MTU too small for IPv6).
        """
        port = self.lab.frontend.run(lambda intent: intent.ports.create(spec))
        self._remember(msgspec.structs.replace(self.record, network=port.network, port=port.id))
        status = self._wait_up(port, timeout_s=timeout_s)
        subnets = self.lab.frontend.run(lambda intent: intent.subnets.list(port.network))
        lengths = {subnet.id: subnet.prefix.partition("/")[2] for subnet in subnets}
        addresses = tuple(f"{fixed.address}/{lengths[fixed.subnet]}" for fixed in port.addresses)
        mtu_bytes = status.mtu_bytes or FALLBACK_MTU_BYTES
        if mtu_bytes < MIN_MTU_BYTES and any(":" in address for address in addresses):
            self.lab.frontend.run(lambda intent: _refuse_small_mtu(intent, port.network))
        self.configure(Plug(mac=port.mac, addresses=addresses, mtu_bytes=mtu_bytes), dad=dad)

    def move(self, host: str, *, timeout_s: float = 30) -> None:
        """Move the container to another host, as a machine migrates: its link there is ready before the port
        moves, and its configuration (MAC, MTU, addresses, known neighbours) changes over at that moment.
        """
        if self.record.port is None:
            raise LabError(f"endpoint {self.name!r} has no port to move: relink it and plug it by hand")
        if host == self.host.name:
            raise LabError(f"endpoint {self.name!r} is on {host} already: choose another host")
        ref, before, there = self.record.port, self.host, self.lab.host(host)
        # A failed attempt may have left a link.
        self._unlink(there)
        netns.ip_batch(self._link_commands(there, "next"))
        there.set_up_quiet(self.device)
        self._prepare("next")
        neighbours = self._neighbours()
        port = self.lab.frontend.run(lambda intent: intent.ports.set(ref, host=host))
        self._remember(msgspec.structs.replace(self.record, host=host))
        change_over = ["link set eth0 down", "link set eth0 name before", "link set next name eth0"]
        netns.ip_batch([*change_over, *_setting_up(self.plug), *neighbours], namespace=self.namespace)
        self._wait_up(port, timeout_s=timeout_s)
        self._wait_carrier()
        self._unlink(before)

    def migrate(self, host: str, *, timeout_s: float = 30) -> None:
        """Move the host's end of the link to another host, as for a machine that keeps running.

        `eth0` stays in all its multicast groups, and announces nothing.
        """
        if self.record.port is None:
            raise LabError(f"endpoint {self.name!r} has no port to move: relink it and plug it by hand")
        ref, before, there = self.record.port, self.host, self.lab.host(host)
        netns.ip_batch([f"link set {self.device} netns {there.namespace}"], namespace=before.namespace)
        if self.lab.settings.datapath == KERNEL:
            # The hosts share one kernel, where a late removal would take the device from its next datapath.
            wait_until(
                lambda: self.device not in before.run("ovs-dpctl", "show").split(),
                f"the datapath of {before.name} has removed {self.device}",
            )
        there.set_up_quiet(self.device)
        port = self.lab.frontend.run(lambda intent: intent.ports.set(ref, host=host))
        self._remember(msgspec.structs.replace(self.record, host=host))
        self._wait_up(port, timeout_s=timeout_s)
        self._wait_carrier()

    @property
    def at_switch(self) -> str:
        """The device by which the switch has its port: not `device` if the host has a fast path."""
        wanted = f"external_ids:iface-id={self.record.port}"
        found = self.host.switch.vsctl("--bare", "--columns=name", "find", "interface", wanted)
        return found.strip() or self.device

    def delete(self) -> None:
        """Remove the container, and the port if there is one."""
        if (ref := self.record.port) is not None:
            # The port may have been deleted by its own command.
            with contextlib.suppress(NotFound):
                self.lab.frontend.run(lambda intent: intent.ports.delete(ref))
        self.remove()

    def _neighbours(self) -> list[str]:
        """Return lines of `ip` that restore the neighbours that it knows."""
        known = run(("ip", "-n", self.namespace, "neigh", "show", "dev", "eth0")).splitlines()
        found = [line.split() for line in known if " lladdr " in line]
        return [f"neigh replace {address} lladdr {mac} nud stale dev eth0" for address, _, mac, *_ in found]

    def _wait_up(self, port: Port, *, timeout_s: float) -> PortStatus:
        async def wait(intent: Intent) -> PortStatus:
            network = await intent.networks.get(port.network)
            self.lab.journal.plugged(vni=network.vni, mac=port.mac, at=self.host.address)
            return await intent.ports.wait_up(port, timeout_s=timeout_s)

        return self.lab.frontend.run(wait, timeout_s=timeout_s + 10)

    def remove(self) -> None:
        """Remove namespace, link and record; the port, if there is one, stays."""
        # The kernel frees a removed namespace's links some time later; the host's device has to be gone now.
        self._unlink(self.host)
        if netns.exists(self.namespace):
            netns.ip_batch([f"netns del {self.namespace}"])
        self.lab.journal.namespace_gone(self.namespace)
        self._path.unlink(missing_ok=True)

    def exec(self, *command: str, timeout_s: float = 120) -> str:
        """Standard output of a command run in the container. Raises CommandError."""
        return run(("ip", "netns", "exec", self.namespace, *command), timeout_s=timeout_s)

    def ping(
        self, address: str, *, count: int = 3, interval_s: float = 0.02, wait_s: float = 1
    ) -> PingReport:
        """Send `count` echo requests, wait up to `wait_s` for the last replies."""
        return Pinger(self.namespace, [address], interval_s=interval_s).run(count=count, wait_s=wait_s)

    def reaches(self, address: str) -> bool:
        """True if any of a few echo requests is answered."""
        return Pinger(self.namespace, [address], interval_s=0.14).is_answered(tries=5)

    def _link_commands(self, host: LabHost, inside: str = "eth0") -> Sequence[str]:
        ends = f"netns {host.namespace} type veth peer name {inside} netns {self.namespace}"
        return [f"link add {self.device} {ends}"]

    def _unlink(self, host: LabHost) -> None:
        """Remove the link, if it is there: an endpoint that was half made has none."""
        with contextlib.suppress(CommandError):
            netns.ip_batch([f"link del {self.device}"], namespace=host.namespace)

    def _remember(self, record: Record) -> None:
        self.record = record
        replace_file(self._path, msgspec.json.encode(record), mode=0o644)


async def _refuse_small_mtu(intent: Intent, network: str) -> None:
    """Raise IntentError if a network can't carry IPv6."""
    hosts = [state.live for state in await intent.hosts.list() if state.live is not None]
    if (problem := too_small_for_ipv6(await intent.networks.get(network), hosts)) is not None:
        raise IntentError(*problem)


def _setting_up(plug: Plug, *, dad: bool = False) -> list[str]:
    """Return lines of `ip` that configure `eth0`."""
    detection = "" if dad else " nodad"
    return [
        f"link set eth0 address {plug.mac} mtu {plug.mtu_bytes}",
        "link set eth0 up",
        *(f"addr add {address} dev eth0{detection if ':' in address else ''}" for address in plug.addresses),
    ]


def device_name(endpoint: str) -> str:
    """The host's side of an endpoint's link: readable where it fits, at most 15 bytes (IFNAMSIZ) always."""
    if len(endpoint) <= 13:
        return f"v-{endpoint}"
    return f"v-{endpoint[:6]}-{hashlib.sha256(endpoint.encode()).hexdigest()[:6]}"
