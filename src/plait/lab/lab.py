"""A lab: a fabric, hosts joined by it, a store, and endpoints.

    with Lab.up(hosts=2) as lab:
        lab.start_agents()
        lab.network("blue", "10.0.0.0/24")
        a, b = lab.endpoint("a", network="blue", host="h1"), lab.endpoint("b", network="blue", host="h2")
        assert a.ping(b.address).lost == 0

Leaving the block removes all. `Lab.up(persistent=True)` makes one that outlives its process, for `Lab.open`.
"""

import os
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any

import msgspec

from plait.agent.api.calls import CallFailed
from plait.features.fastpath.bpf.programs import is_taken_by_kernel
from plait.intent import PortSpec
from plait.intent.egress import enable_host_uplink
from plait.lab import directory as directories
from plait.lab import fabric, user_namespace
from plait.lab.endpoint import Endpoint, Plug
from plait.lab.errors import LabError, require
from plait.lab.frontend import Frontend
from plait.lab.host import LabHost
from plait.lab.journal import Journal
from plait.lab.outside import FAR, Outside
from plait.lab.processes import spawn
from plait.lab.provider import Provider
from plait.lab.settings import Settings
from plait.lab.storage import Storage, client_address
from plait.lab.waiting import WaitedInVain, wait_until
from plait.model.entities import AddressPair, DhcpOption, Network, Transport, TransportChoice
from plait.net.ip.netlink import has_kernel_datapath
from plait.net.ovs.vswitch.types import KERNEL, USERSPACE, PortIo

if TYPE_CHECKING:
    from plait.lab.pool import LabPool

_SETTINGS = "lab.json"
_ENDPOINTS = "endpoints"


FAST_PATH = "PLAIT_LAB_FAST_PATH"
DATAPATH = "PLAIT_LAB_DATAPATH"


class Lab:
    """A running lab. Made by `up` or found by `open`; `hosts` by name (`h1` ...)."""

    def __init__(self, settings: Settings, directory: Path) -> None:
        self.settings = settings
        self.name = settings.name
        self.directory = directory
        self.journal = Journal(directory)
        self._frontend: Frontend | None = None
        self.storage = Storage(settings, directory=directory, journal=self.journal)
        self.hosts = {
            host.name: host
            for host in (
                LabHost(index, settings=settings, directory=directory, journal=self.journal)
                for index in range(1, settings.hosts + 1)
            )
        }

    @classmethod
    def up(
        cls,
        name: str | None = None,
        *,
        hosts: int = 3,
        store: str | None = None,
        members: int = 1,
        underlay_mtu_bytes: int = 1500,
        v6_underlay: bool = False,
        outside: bool = False,
        port_io: PortIo = PortIo.PACKET,
        underlay_io: PortIo = PortIo.PACKET,
        userspace: bool = False,
        fast_path: bool | None = None,
        encryption: bool = False,
        hidden: int = 0,
        are_nat_ports_random: bool = False,
        provider: bool = False,
        cluster: bool = False,
        offload: bool = False,
        rack: int = 0,
        direct: bool = False,
        persistent: bool = False,
    ) -> "Lab":
        """Make a lab, without agents yet; `outside` gives its hosts uplinks (see outside.py), and `provider`
        a default route by their one NIC (see provider.py).

        `cluster`: configure the hosts as `plait cluster init` does, with etcd, WireGuard, gossip,
        self-checks, the default timers and the host uplink. Only etcd's TLS and users are left out.
        `fast_path` None: the variable PLAIT_LAB_FAST_PATH has the agents' option for a whole run. Likewise
        `store` None: the variable PLAIT_LAB_STORE, or else "etcd" with `cluster` and "sqlite" without.
        `userspace`: use the userspace datapath even if the kernel has one. PLAIT_LAB_DATAPATH=userspace does
        the same for a whole run; with PLAIT_LAB_DATAPATH=kernel, a kernel without a datapath is an error.
        `rack`: so many of the last hosts get no agent, because they are to run FRR.
        `offload`, or PLAIT_LAB_OFFLOAD=on: the kernel's datapath offloads its flows to tc, in software.

        Leftovers of killed labs are removed first; on error nothing is left.

        Raises LabError (not root, a tool missing, the name taken) and Invalid (a value out of range).
        """
        # AF_XDP is for the userspace datapath.
        is_in_kernel = uses_kernel_datapath() and not userspace and {port_io, underlay_io} == {PortIo.PACKET}
        if fast_path is None:
            mode = os.environ.get(FAST_PATH, "auto")
            fast_path = mode == "on" if is_in_kernel else mode != "off"
        # Values are checked before anything is made, the name once it is known.
        wanted = Settings(
            name=name or "lab",
            hosts=hosts,
            store=store or os.environ.get("PLAIT_LAB_STORE", "etcd" if cluster else "sqlite"),
            members=members,
            underlay_mtu_bytes=underlay_mtu_bytes,
            v6_underlay=v6_underlay,
            outside=outside,
            datapath=KERNEL if is_in_kernel else USERSPACE,
            fast_path=fast_path and port_io is PortIo.PACKET and is_taken_by_kernel(),
            port_io=port_io,
            underlay_io=underlay_io,
            encryption=encryption or cluster or bool(hidden),
            hidden=hidden,
            are_nat_ports_random=are_nat_ports_random,
            provider=provider,
            cluster=cluster,
            rack=rack,
            direct=direct,
            offload=is_in_kernel and (offload or os.environ.get("PLAIT_LAB_OFFLOAD") == "on"),
        )
        require(*(("wg", "wireguard-go", "nft") if wanted.encryption else ()))
        require(*(("nft",) if wanted.provider else ()))
        require(*(("iptables",) if wanted.hidden else ()))
        require(*(("gobgpd", "vtysh") if wanted.rack else ()))
        require(*(("etcd",) if wanted.store == "etcd" else ()))
        directory = directories.claim(name)
        with user_namespace.entrances() as entrances:
            lab = cls(_settled(wanted, directory, entrances[0]), directory)
            try:
                lab._make(entrances)
                if persistent:
                    lab.journal.keep()
            except BaseException:
                lab.down()
                raise
        return lab

    @classmethod
    def open(cls, name: str | None = None) -> "Lab":
        """The lab `name`, or the only one there is. Raises LabError that names those there are."""
        there = directories.labs()
        if name is None and len(there) == 1:
            name = there[0]
        if name is None or name not in there:
            asked = f"no lab {name!r}" if name else "no lab" if not there else "which lab?"
            known = f"there are {', '.join(there)}" if there else "`plait lab up` makes one"
            raise LabError(f"{asked}: {known}")
        return cls.at(directories.root() / name)

    @classmethod
    def at(cls, directory: Path) -> "Lab":
        """The lab that has this directory. Raises LabError if it is incomplete."""
        name = directory.name
        try:
            settings = msgspec.json.decode((directory / _SETTINGS).read_bytes(), type=Settings)
        except (OSError, msgspec.DecodeError) as error:
            raise LabError(
                f"lab {name!r} is not complete ({error}): remove it with `plait lab down --name {name}`"
            ) from None
        return cls(settings, directory)

    def __enter__(self) -> "Lab":
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        """Take the lab down. That deletes the agents' logs, so an error gets their last lines as notes."""
        try:
            for host in self.hosts.values():
                if isinstance(error, Exception) and (tail := host.log_tail()):
                    error.add_note(f"The log of {host.name}'s agent ends with:\n{tail}")
        finally:
            self.down()

    def down(self) -> None:
        """End every process and remove every namespace and file of this lab."""
        self.close()
        directories.remove(self.directory)

    def close(self) -> None:
        """Close the store; the lab itself stays."""
        if self._frontend is not None:
            self._frontend.close()
            self._frontend = None

    @property
    def members(self) -> dict[str, LabHost]:
        """The hosts without the rack."""
        return {name: host for name, host in self.hosts.items() if not host.is_rack}

    @property
    def outside(self) -> Outside:
        """The network beyond the hosts' uplinks."""
        if not self.settings.outside:
            raise LabError(f"lab {self.name!r} has no outside: make one with Lab.up(outside=True)")
        return Outside(self.settings, self.journal)

    @property
    def provider(self) -> Provider:
        """The network beyond the hosts' own NICs."""
        if not self.settings.provider:
            raise LabError(f"lab {self.name!r} has no provider: make one with Lab.up(provider=True)")
        return Provider(self.settings, self.journal)

    @property
    def pool(self) -> "LabPool":
        """The controllers, for hosts without an agent."""
        # The import loads the whole agent, which would double the start time of every `plait lab` command.
        from plait.lab.pool import LabPool

        return LabPool(self)

    @property
    def frontend(self) -> Frontend:
        """A user's access to the store of this lab."""
        if self._frontend is None:
            self._frontend = Frontend(self.storage.open)
        return self._frontend

    def start_agents(self, *, timeout_s: float = 30, **options: str | int | float | bool | None) -> None:
        """Start the agents that do not run, and wait until they report that they are ready.

        Raises LabError with the last log line of one that ended.
        """
        for host in self.members.values():
            if host.agent is None and not host.is_agentless:
                host.start_agent(**options)
        self.wait_ready(*self.members, timeout_s=timeout_s)

    def wait_ready(self, *hosts: str, timeout_s: float = 30) -> None:
        """Wait until the agents of `hosts` report that all is well and other hosts know them.

        Raises LabError with the last log line of an agent that has ended, or with the faults once the
        agents have made no progress for `timeout_s`.
        """
        missing: dict[str, str] = {}
        working: set[tuple[str, str]] = set()

        def all_ready() -> bool:
            missing.clear()
            for name in hosts:
                if self.host(name).agent is None and not self.host(name).is_agentless:
                    raise LabError(f"the agent of {name} has ended: {self.host(name).last_log_line}")
                try:
                    components: dict[str, str] = self.host(name).ask("status")["components"]
                except CallFailed as error:
                    missing[name] = str(error)
                else:
                    working.update((name, part) for part, why in components.items() if why == "ok")
                    if wrong := [f"{part}: {why}" for part, why in components.items() if why != "ok"]:
                        missing[name] = ", ".join(wrong)
            if not missing:
                states = self.frontend.run(lambda intent: intent.hosts.list())
                alive = {state.host.name for state in states if state.alive}
                missing.update({name: "not in the store" for name in hosts if name not in alive})
            return not missing

        try:
            wait_until(
                all_ready,
                "agents are ready",
                timeout_s=timeout_s,
                every_s=0.02,
                of=self.journal.processes(),
                state=lambda: len(working),
            )
        except WaitedInVain:
            raise LabError(
                f"agents are not ready, and made no progress for {timeout_s:g} s: {missing}"
            ) from None

    def enable_host_uplink(self) -> None:
        """Switch the host uplink on, as in a new cluster, and wait until the running agents have it."""
        self.frontend.run(lambda intent: enable_host_uplink(intent.store))
        running = [each for each in self.hosts.values() if each.agent is not None]
        wait_until(
            lambda: all("host uplink" in each.ask("status")["components"] for each in running),
            "the agents know of the host uplink",
            timeout_s=30,
            of=self.journal.processes(),
        )
        self.wait_ready(*(each.name for each in running))

    def differences(self) -> dict[str, list[str]]:
        """By host, where the agent, a fresh compile and the switch do not agree; empty when they all do."""
        audits = {name: host.ask("audit") for name, host in self.members.items()}
        found = {
            name: [
                *audit["differences"],
                *([f"{audit['pending']} changes pending"] if audit["pending"] else []),
            ]
            for name, audit in audits.items()
        }
        return {name: differences for name, differences in found.items() if differences}

    def network(
        self, name: str, *subnets: str, transport: Transport | TransportChoice = Transport.VXLAN
    ) -> Network:
        """A new network with subnets of these prefixes."""
        return self.frontend.run(
            lambda intent: intent.networks.create(name, subnets=subnets, transport=transport)
        )

    def endpoint(
        self,
        name: str,
        *,
        network: str,
        host: str,
        mac: str | None = None,
        addresses: tuple[str, ...] = (),
        multicast: tuple[str, ...] = (),
        security: bool = True,
        groups: tuple[str, ...] = (),
        address_pairs: tuple[AddressPair, ...] = (),
        hostname: str | None = None,
        dhcp_options: tuple[DhcpOption, ...] = (),
        timeout_s: float = 30,
        dad: bool = False,
        **annexes: Any,
    ) -> Endpoint:
        """A container with a port in `network`, up and configured. Raises LabError, IntentError, Invalid.

        `dad` leaves duplicate address detection on (RFC 4862 section 5.4). On error nothing is left.
        """
        endpoint = self._new_endpoint(name, host)
        try:
            endpoint.make()
            spec = PortSpec(
                name=name,
                network=network,
                host=host,
                device=endpoint.device,
                mac=mac,
                addresses=addresses or None,
                multicast=multicast,
                security=security,
                groups=groups,
                address_pairs=address_pairs,
                hostname=hostname,
                dhcp_options=dhcp_options,
                **annexes,
            )
            endpoint.connect(spec, timeout_s=timeout_s, dad=dad)
        except BaseException:
            endpoint.delete()
            raise
        return endpoint

    def host(self, name: str) -> LabHost:
        try:
            return self.hosts[name]
        except KeyError:
            raise LabError(
                f"no host {name!r} in lab {self.name!r}: there are {', '.join(self.hosts)}"
            ) from None

    def plain_endpoint(
        self,
        name: str,
        host: str,
        *,
        mac: str,
        addresses: tuple[str, ...],
        mtu_bytes: int = 1400,
        dad: bool = False,
    ) -> Endpoint:
        """A container without a port in the store: the caller plugs `endpoint.device` into a bridge.

        `addresses` with prefix length. `dad` leaves duplicate address detection on (RFC 4862 section 5.4).
        """
        endpoint = self._new_endpoint(name, host)
        endpoint.make()
        endpoint.configure(Plug(mac=mac, addresses=addresses, mtu_bytes=mtu_bytes), dad=dad)
        return endpoint

    def endpoints(self) -> dict[str, Endpoint]:
        """All endpoints by name."""
        return {
            path.stem: self.find_endpoint(path.stem)
            for path in sorted((self.directory / _ENDPOINTS).glob("*.json"))
        }

    def find_endpoint(self, name: str) -> Endpoint:
        path = self._endpoint_path(name)
        if not path.exists():
            known = ", ".join(sorted(other.stem for other in path.parent.glob("*.json")))
            raise LabError(
                f"no endpoint {name!r} in lab {self.name!r}: there {f'are {known}' if known else 'is none'}"
            )
        return Endpoint.load(path, self)

    def namespace_of(self, name: str) -> tuple[str, dict[str, str]]:
        """Namespace and environment of a host, an endpoint or `far`. Raises LabError that names them all."""
        if name in self.hosts:
            host = self.hosts[name]
            options = {"PLAIT_CONFIG": str(host.agent_options)} if host.agent_options.exists() else {}
            return host.namespace, host.env | options
        if self._endpoint_path(name).exists():
            return self.find_endpoint(name).namespace, {}
        has_far = self.settings.outside or self.settings.provider
        beyond = {FAR: self.settings.namespace(FAR)} if has_far else {}
        if name in beyond:
            return beyond[name], {}
        known = ", ".join((*self.hosts, *self.endpoints(), *beyond))
        raise LabError(f"no host or endpoint {name!r} in lab {self.name!r}: there are {known}")

    def _new_endpoint(self, name: str, host: str) -> Endpoint:
        if name in self.hosts:
            raise LabError(f"{name!r} is a host of lab {self.name!r}: choose another name for the endpoint")
        return Endpoint.claim(self._endpoint_path(name), self, self.host(host))

    def _endpoint_path(self, name: str) -> Path:
        return self.directory / _ENDPOINTS / f"{name}.json"

    def _make(self, entrances: list[socket.socket]) -> None:
        (self.directory / _ENDPOINTS).mkdir()
        if user_namespace.is_inside():
            log = self.directory / "keeper.log"
            spawn(["sleep", "infinity"], name=user_namespace.KEEPER, journal=self.journal.path, log=log)
        hosts = list(self.hosts.values())
        fabric.make(hosts, settings=self.settings, journal=self.journal)
        if self.settings.outside:
            self.outside.make(hosts)
        if self.settings.provider:
            self.provider.make(hosts)
            if self.settings.direct:
                self.provider.remove_filter()
        for entrance in entrances if self.settings.store != "sqlite" else ():
            self.storage.open_to_outside(entrance)
        with ThreadPoolExecutor(max_workers=min(len(hosts) + 1, 8)) as pool:
            starting = [pool.submit(self.storage.start), *(pool.submit(host.start) for host in hosts)]
            for each in starting:
                each.result()
        if self.settings.cluster:
            self.enable_host_uplink()
        (self.directory / _SETTINGS).write_bytes(msgspec.json.encode(self.settings))


def uses_kernel_datapath() -> bool:
    """Return whether labs use the kernel's datapath: as the agent does, unless PLAIT_LAB_DATAPATH chooses.

    A lab in a user namespace does not ask the kernel, because that would load a module into the machine.

    Raises LabError if the variable has an unknown value, or asks for a datapath that this kernel lacks.
    """
    match os.environ.get(DATAPATH, ""):
        case "":
            return not user_namespace.is_inside() and has_kernel_datapath()
        case "userspace":
            return False
        case "kernel" if has_kernel_datapath():
            return True
        case "kernel":
            raise LabError(f"{DATAPATH} is 'kernel', but this kernel has no datapath: modprobe openvswitch")
        case unknown:
            raise LabError(f"{DATAPATH} is {unknown!r}: write 'kernel' or 'userspace'")


def _settled(wanted: Settings, directory: Path, entrance: socket.socket) -> Settings:
    """`wanted` with its name and the store's URLs, which follow from the directory and the entrance."""
    url = agents_url = f"sqlite://{directory / 'store.db'}"
    if wanted.store != "sqlite":
        addresses = (str(client_address(wanted, each)) for each in range(wanted.members))
        agents_url = f"{wanted.store}://{','.join(addresses)}"
        url = f"{wanted.store}://127.0.0.1:{entrance.getsockname()[1]}"
    return msgspec.structs.replace(wanted, name=directory.name, store_url=url, agents_store_url=agents_url)
