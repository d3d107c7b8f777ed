"""A host of the lab: a namespace with an underlay link, a real Open vSwitch, and the agent.

The underlay address is on bridge `br-ex`, which owns the link: the userspace datapath finds the egress port
of its tunnels there. With encryption it is on the link, which is the kernel's own.
"""

import asyncio
import json
import os
import shutil
import signal
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

from plait.agent.api.calls import call
from plait.features.devices.namespace import DeviceNamespace
from plait.features.encryption.kernel.mesh_path import namespace_of
from plait.lab import netns
from plait.lab.errors import LabError
from plait.lab.journal import Journal
from plait.lab.processes import Process, spawn
from plait.lab.settings import NAT, Settings
from plait.lab.switch import Switch, run
from plait.lab.waiting import wait_until
from plait.model.underlay.mesh import NEW_NETWORK, NEW_PORT
from plait.net.devices.host_services import Place, digest_of, place_of
from plait.net.ovs.vswitch.types import USERSPACE

UNDERLAY_LINK = "underlay"
UNDERLAY_BRIDGE = "br-ex"
BRIDGE = "br-int"
OUTSIDE_LINK = "outside"
OUTSIDE_BRIDGE = "br-out"
POOL = "pool"
"""The folder of a lab's controllers, with one for the sockets of each."""
PHYSICAL = "out"
"""The name of the outside network in `bridge_mappings`."""
METADATA_ADDRESSES = "192.0.2.254", "fe80::c000:2fe"
"""Not those of real clouds: this machine may be in one. The first is for examples (RFC 5737)."""
AS_INSTALLED: dict[str, Any] = {"host_silence_s": None, "unattended_ttl_s": None}
"""Options of agents that treat other hosts by the defaults, not as those of labs do."""

SILENCE_S = 30
"""Hosts of a lab share one machine: if it is busy, a switch can stall for longer than the default allows.

Those that encrypt send no probes, so that a lab's own packets decide when two hosts shake hands.
"""


class LabHost:
    """Host number `index` (from 1) of a lab; `name` is `h<index>`. `directory` holds its files."""

    def __init__(self, index: int, *, settings: Settings, directory: Path, journal: Journal) -> None:
        self.index = index
        self.name = f"h{index}"
        self.namespace = settings.namespace(self.name)
        self.directory = directory / self.name
        self.address = settings.underlay_address(index)
        self.is_rack = index > settings.hosts - settings.rack
        self.mac = f"02:ee:00:00:{index >> 8:02x}:{index & 255:02x}"
        self.switch = Switch(
            self.name, namespace=self.namespace, rundir=self.directory / "ovs", journal=journal
        )
        self._settings = settings
        self.journal = journal

    def start(self) -> None:
        """Bring up the link's host side, Open vSwitch and the underlay address; the agent is another step."""
        self.directory.mkdir()
        offload = "set open_vswitch . other_config:hw-offload=true other_config:tc-policy=skip_hw --"
        self.switch.start(*(offload.split() if self._settings.offload else ()), *self._bridges().split())
        self._give_underlay_address()

    def _bridges(self) -> str:
        """Return the bridges that the host has before its agent runs, as ovs-vsctl makes them."""
        datapath = self._settings.datapath
        outside = (
            f"-- add-br {OUTSIDE_BRIDGE} -- set bridge {OUTSIDE_BRIDGE} datapath_type={datapath} "
            f"fail_mode=standalone other_config:disable-in-band=true "
            f"-- add-port {OUTSIDE_BRIDGE} {OUTSIDE_LINK}"
        )
        if not self._settings.has_underlay_bridge:
            return outside.removeprefix("-- ") if self._settings.outside else ""
        bridge = (
            f"add-br {UNDERLAY_BRIDGE} -- set bridge {UNDERLAY_BRIDGE} datapath_type={datapath} "
            f"fail_mode=standalone other_config:hwaddr={self.mac} other_config:disable-in-band=true "
            f"-- add-port {UNDERLAY_BRIDGE} {UNDERLAY_LINK} "
            f"-- set interface {UNDERLAY_BRIDGE} mtu_request={self._settings.underlay_mtu_bytes}"
        )
        if kind := self._settings.underlay_io.interface_type:
            bridge += f" -- set interface {UNDERLAY_LINK} type={kind}"
        return f"{bridge} {outside}" if self._settings.outside else bridge

    def start_agent(self, **options: str | int | float | bool | None) -> Process:
        """Start `plait agent` with this host's configuration; `options` override keys, None removes one."""
        if self.agent is not None:
            raise LabError(f"the agent of {self.name} runs already: stop or kill it first")
        config = self.agent_options
        keys = {key: value for key, value in (self.agent_config() | options).items() if value is not None}
        config.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items()))
        for namespace in self.agent_namespaces(str(keys["host"])):
            self.journal.namespace(namespace)
        # Not by `ip netns exec`, which gives the agent mounts of its own: its namespaces had no name outside.
        inside = ["nsenter", f"--net={netns.RUN_NETNS / self.namespace}"]
        return spawn(
            [*inside, plait_command(), "agent", "--config", str(config)],
            name=self._agent_name,
            journal=self.journal.path,
            log=self.agent_log,
        )

    def agent_namespaces(self, host: str) -> tuple[str, ...]:
        """Return the namespaces that an agent with the name `host` may create on this host."""
        digest = digest_of(ovsdb=self._ovsdb, bridge=BRIDGE, host=host)
        return self.services_of(host).namespace, namespace_of(digest), DeviceNamespace(digest).name

    @property
    def bridge_mappings(self) -> tuple[str, ...]:
        outside = (f"{PHYSICAL}:{OUTSIDE_BRIDGE}",) if self._settings.outside else ()
        return (*outside, f"underlay:{UNDERLAY_BRIDGE}") if self._settings.direct else outside

    def agent_config(self) -> dict[str, str | int | float | bool]:
        lists = {
            "bridge_mappings": self.bridge_mappings,
            "direct_ranges": self._settings.direct_ranges(self.index),
        }
        uplinks = {name: ",".join(values) for name, values in lists.items() if values}
        return {
            "host": self.name,
            "store": self._settings.agents_store_url,
            "state_dir": str(self.directory / "state"),
            "ovs_rundir": str(self.switch.rundir),
            "bridge": BRIDGE,
            "datapath": self._settings.datapath,
            "port_io": str(self._settings.port_io),
            "fast_path": self._settings.fast_path_mode,
            "underlay_address": self.address,
            "socket": str(self.agent_socket),
            "docker_plugins": str(self.directory / "plugins"),
            "docker_engine": str(self.docker_socket),
            "podman_storage": str(self.podman_storage),
            "metadata_addresses": ",".join(METADATA_ADDRESSES),
            "log_format": "json",
            **uplinks,
            **({"offload": True} if self._settings.offload else {}),
            **(cluster_options() if self._settings.cluster else self._quiet_options()),
        }

    def _quiet_options(self) -> dict[str, str | int | float | bool]:
        """Return the options of a lab without `cluster`, whose hosts send few packets of their own."""
        return {
            "encryption": "wireguard" if self._settings.encryption else "off",
            "mesh_port": NEW_PORT,
            "mesh_network": NEW_NETWORK,
            "host_silence_s": 0 if self._settings.encryption else SILENCE_S,
            # In a lab a killed agent stands for a dead host.
            "unattended_ttl_s": 0,
            # Their probes would mix with the packets that a lab counts.
            "self_checks": False,
        }

    @property
    def services(self) -> Place:
        """The place of the host's own services."""
        return self.services_of(self.name)

    def services_of(self, host: str) -> Place:
        """Return the same for an agent that has another name on this host."""
        return place_of(ovsdb=self._ovsdb, bridge=BRIDGE, host=host)

    @property
    def _ovsdb(self) -> str:
        return f"unix:{self.switch.rundir}/db.sock"

    @property
    def agent(self) -> Process | None:
        """The running agent; None if there is none."""
        return self.journal.process(self._agent_name)

    @property
    def agent_options(self) -> Path:
        """The file that its agent last started with."""
        return self.directory / "agent.toml"

    @property
    def agent_log(self) -> Path:
        return self.directory / "agent.log"

    @property
    def last_log_line(self) -> str:
        """The last line of the agent's log."""
        return self.log_tail(1) or f"no output, see {self.agent_log}"

    def log_tail(self, count: int = 25) -> str:
        """Return the last `count` lines of the agent's log."""
        lines = self.agent_log.read_text(errors="replace").splitlines() if self.agent_log.exists() else []
        return "\n".join(lines[-count:])

    def ask(self, what: str, **arguments: Any) -> Any:
        """The agent's answer to a call of its socket, such as `audit`. Raises CallFailed."""
        return asyncio.run(call(self.agent_socket, what, **arguments))

    @property
    def agent_socket(self) -> Path:
        """The socket of its agent; without one, that of the controller that began to drive it last."""
        made_at = {}
        for each in self.directory.with_name(POOL).glob(f"*/{self.name}.sock"):
            with suppress(FileNotFoundError):
                made_at[each] = each.stat().st_mtime_ns
        return max(made_at, key=made_at.__getitem__, default=self.directory / "agent.sock")

    @property
    def is_agentless(self) -> bool:
        """Whether it was added to the pool."""
        return self.pki.exists()

    @property
    def pki(self) -> Path:
        """The folder of its certificate for the pool."""
        return self.directory / "pki"

    def kill_agent(self, number: signal.Signals = signal.SIGKILL) -> None:
        """End the agent and wait until it is gone; SIGTERM is a clean shutdown."""
        agent = self.agent
        if agent is None:
            raise LabError(
                f"the agent of {self.name} does not run: start it first, its log is {self.agent_log}"
            )
        agent.kill(number)

    def restart_vswitchd(self, number: signal.Signals = signal.SIGKILL) -> None:
        """End ovs-vswitchd and start it again, as its service does; wait until the underlay is back."""
        self.switch.kill_vswitchd(number)
        self.start_vswitchd()

    def start_vswitchd(self) -> None:
        """Start ovs-vswitchd where it does not run, and wait until the underlay is back."""
        self.switch.start_vswitchd()
        self._give_underlay_address()

    def run(self, *command: str) -> str:
        """Standard output of a command run on this host."""
        return run(("ip", "netns", "exec", self.namespace, *command), env=self.env)

    @property
    def env(self) -> dict[str, str]:
        """The environment in which tools use this host's services, and `docker` its engine."""
        docker = {"DOCKER_HOST": f"unix://{self.docker_socket}"} if self.docker_socket.exists() else {}
        return self.switch.env | {
            "PLAIT_STORE": self._settings.agents_store_url,
            "PLAIT_SOCKET": str(self.agent_socket),
            **docker,
        }

    @property
    def docker_socket(self) -> Path:
        return self.directory / "docker.sock"

    @property
    def podman_storage(self) -> Path:
        return self.directory / "podman"

    def plug(self, device: str, *external_ids: str, bridge: str = BRIDGE) -> int:
        """Put a device of this host into a bridge by hand and return its OpenFlow port number."""
        ids = [f"external_ids:{pair}" for pair in external_ids]
        self.switch.vsctl(
            "--may-exist",
            "add-port",
            bridge,
            device,
            *(("--", "set", "interface", device, *ids) if ids else ()),
        )
        return int(self.switch.vsctl("get", "interface", device, "ofport"))

    def set_up_quiet(self, device: str) -> None:
        """Bring up a link that only the switch uses."""
        # With an address of its own on the link, the host would send packets into the tenant's network.
        quiet = {f"ipv6/conf/{device}/disable_ipv6": 1}
        netns.configure(self.namespace, quiet, checksums_off=self._settings.without_offload(device))
        # The host's kernel must not answer ARP there either, with addresses of other devices.
        netns.ip_batch([f"link set {device} arp off up"], namespace=self.namespace)

    def has_next_hops(self, *addresses: str) -> bool:
        """True if no tunnel to these underlay addresses loses its first packet.

        The userspace datapath drops it until it knows the MAC; the kernel keeps it until then.
        """
        if self._settings.datapath != USERSPACE:
            return True
        return set(addresses) <= set(self.switch.appctl("tnl/neigh/show").split())

    def _give_underlay_address(self) -> None:
        address = f"{self.address}/{self._settings.underlay_prefix_length}"
        nodad = " nodad" if self._settings.v6_underlay else ""
        if not self._settings.has_underlay_bridge:
            lines = [f"addr replace {address} dev {UNDERLAY_LINK}{nodad}"]
            if self._settings.nat_address(self.index):
                lines.append(f"route replace default via {NAT}")
            netns.ip_batch(lines, namespace=self.namespace)
            self._use_provider(UNDERLAY_LINK)
            return
        # The bridge's device outlives a killed switch, but forwards nothing until the next one has opened it.
        wait_until(
            lambda: self.switch.has_device(UNDERLAY_LINK), f"the switch of {self.name} has its underlay link"
        )
        netns.ip_batch(
            [
                f"addr replace {address} dev {UNDERLAY_BRIDGE}{nodad}",
                f"link set {UNDERLAY_BRIDGE} up",
            ],
            namespace=self.namespace,
        )
        self._use_provider(UNDERLAY_BRIDGE)

    def _use_provider(self, device: str) -> None:
        """Give the host its IPv6 address and its default routes, if it has a provider."""
        settings = self._settings
        if not settings.provider:
            return
        gateways = [settings.underlay_address(0)]
        lines = []
        if settings.underlay_mtu_bytes >= 1280:
            netns.configure(self.namespace, {f"ipv6/conf/{each}/disable_ipv6": 0 for each in ("lo", device)})
            lines.append(f"addr replace {settings.public_v6(self.index)}/64 dev {device} nodad")
            gateways.append(settings.public_v6(0))
        lines += (f"route replace default via {each}" for each in gateways)
        netns.ip_batch(lines, namespace=self.namespace)

    @property
    def _agent_name(self) -> str:
        return f"{self.name}/agent"


def cluster_options() -> dict[str, Any]:
    """Return the options that `plait cluster init` gives all agents. The others keep their defaults."""
    # The import loads the library for certificates, which would slow down every `plait lab` command.
    from plait.cluster import options

    return options.shared(options.NEW_ENCRYPTION, options.NEW_MESH)


def plait_command() -> str:
    """The `plait` that belongs to this Python, so that a lab runs the code under test."""
    beside = Path(sys.executable).with_name("plait")
    found = str(beside) if os.access(beside, os.X_OK) else shutil.which("plait")
    if found is None:
        raise LabError(f"no plait command beside {sys.executable} nor in PATH: pip install plait")
    return found
