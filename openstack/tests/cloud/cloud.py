"""The whole: API servers, a database, Nova's ear, and a lab whose hosts have agents."""

import os
import shutil
import sys
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from openstack.network.v2._proxy import Proxy

from plait.intent import Intent
from plait.lab.host import OUTSIDE_BRIDGE, PHYSICAL, LabHost
from plait.lab.lab import Lab
from tests.cloud import nova
from tests.cloud.api_server import Options
from tests.cloud.commands import run_commands
from tests.cloud.database import Database
from tests.cloud.keystone import Keystone
from tests.cloud.machine import Machine
from tests.cloud.neutron import Neutron
from tests.cloud.ovn import on_ovn
from tests.support.daemons.ovn import LabOvn

PROJECT = "openstack"
"""Plait's project that holds the cloud."""
COMPUTE = "h3"
"""In a cloud of three hosts, the one without an uplink."""


@dataclass(frozen=True, slots=True)
class Cloud:
    """`api` may do everything."""

    lab: Lab
    database: Database
    neutron: Neutron
    nova: nova.Nova
    api: Proxy
    machines: list[Machine] = field(default_factory=list)

    def empty(self) -> None:
        """Delete everything that users made."""
        for machine in self.machines:
            machine.delete()
        self.machines.clear()
        for address in self.api.ips():
            for forwarding in self.api.port_forwardings(address):
                self.api.delete_port_forwarding(forwarding, address)
            self.api.delete_ip(address)
        for trunk in self.api.trunks():
            self.api.delete_trunk(trunk)
        for router in self.api.routers():
            for port in self.api.ports(device_id=router.id, device_owner="network:router_interface"):
                self.api.remove_interface_from_router(router, None, port.id)  # SDKs differ in the names.
            self.api.delete_router(router)
        for port in self.api.ports():
            self.api.delete_port(port)
        for network in self.api.networks():
            self.api.delete_network(network)
        for group in self.api.security_groups():
            if group.name != "default":
                self.api.delete_security_group(group)

    async def _ports(self, intent: Intent) -> set[str]:
        return {port.name for port in await Intent(intent.store, project=PROJECT).ports.list()}

    def ports_in_plait(self) -> set[str]:
        """Return the ids, in Neutron, of all ports that Plait has."""
        return self.lab.frontend.run(self._ports)

    def run(self, *commands: str) -> str:
        """Return the output of commands like `network create web` of `openstack`. Raises CommandError."""
        return run_commands(commands, {"OS_AUTH_TYPE": "none", "OS_ENDPOINT": self.neutron.url})

    def machine(self, network: str, host: str, **port: object) -> Machine:
        """Start a machine with a new port."""
        return self.start(self.api.create_port(network_id=network, **port).id, host)

    def prepare_move(self, machine: Machine, host: str) -> None:
        """Plug a running machine in on another host, too, as Nova does before a live migration."""
        to = {"binding": {"host": host, "vnic_type": "normal"}}
        self.api.post(f"/ports/{machine.port}/bindings", json=to).raise_for_status()
        plugged = self.nova.events(machine.port).count("network-vif-plugged")
        self.api.update_port(machine.port, binding_profile={"migrating_to": host})
        machine.plug_also(host)
        self.nova.wait_for("network-vif-plugged", machine.port, count=plugged + 1)

    def move(self, machine: Machine, host: str) -> None:
        """Have the machine run on that host."""
        left = self.api.get_port(machine.port).binding_host_id
        machine.follow(host)
        bindings = f"/ports/{machine.port}/bindings"
        self.api.put(f"{bindings}/{host}/activate").raise_for_status()
        self.api.delete(f"{bindings}/{left}").raise_for_status()

    def start(self, port: str, host: str) -> Machine:
        """Start a machine as Nova does: bind its port to a host, and boot once Neutron says that it is up.

        `port` is a name or an id.
        """
        bound = self.api.update_port(
            self.api.find_port(port, ignore_missing=False),
            binding_host_id=host,
            device_owner="compute:nova",
            device_id=str(uuid.uuid4()),
        )
        machine = Machine(self.lab, bound)
        self.machines.append(machine)
        machine.plug(host)
        self.nova.wait_for("network-vif-plugged", bound.id)
        machine.boot()
        return machine


@contextmanager
def running(name: str, first: Options | None = None, *, hosts: int = 2) -> Iterator[Cloud]:
    """Yield a cloud without users: each request may do everything. Its lab is called `name`.

    `first`: Neutron's options that go before all others.
    """
    with _parts(name, hosts) as (lab, database, ear):
        _start_agents(lab, ear)
        neutron = Neutron(
            lab.directory, lab.journal, neutron_options(lab, database, ear.url, _without_users(lab))
        )
        neutron.override(first or {})
        neutron.migrate()
        neutron.run()
        yield Cloud(lab, database, neutron, ear, neutron.connect())


@contextmanager
def not_started(name: str) -> Iterator[Neutron]:
    """Yield a Neutron that has its tables, and no agents."""
    with _parts(name) as (lab, database, ear):
        options = neutron_options(lab, database, ear.url, _without_users(lab))
        neutron = Neutron(lab.directory, lab.journal, options)
        neutron.migrate()
        yield neutron


@contextmanager
def running_on_ovn(
    name: str, *, hosts: int = 2, with_metadata: bool = False
) -> Iterator[tuple[Cloud, LabOvn]]:
    """Yield a cloud as `running` does, on OVN. No host has an agent of Plait."""
    with _parts(name, hosts) as (lab, database, ear):
        ovn = LabOvn(lab, without_uplink=[COMPUTE])
        neutron = Neutron(
            lab.directory, lab.journal, neutron_options(lab, database, ear.url, _without_users(lab))
        )
        neutron.override(on_ovn(ovn, with_metadata=with_metadata))
        neutron.migrate()
        neutron.run()
        yield Cloud(lab, database, neutron, ear, neutron.connect()), ovn


@contextmanager
def running_with_users(name: str, first: Options | None = None) -> Iterator[tuple[Cloud, Keystone]]:
    """Yield a cloud with Keystone. Its `api` is the administrator's."""
    with _parts(name) as (lab, database, ear):
        _start_agents(lab, ear)
        keystone = Keystone(lab.directory, lab.journal, database.create("keystone"))
        neutron = Neutron(
            lab.directory, lab.journal, neutron_options(lab, database, ear.url, keystone.for_neutron)
        )
        neutron.override(first or {})
        neutron.migrate()
        keystone.run(neutron.url)
        neutron.run()
        yield Cloud(lab, database, neutron, ear, keystone.connect().network), keystone


@contextmanager
def _parts(name: str, hosts: int = 2) -> Iterator[tuple[Lab, Database, nova.Nova]]:
    with ExitStack() as stack:
        lab = stack.enter_context(Lab.up(name, hosts=hosts, store="etcd", outside=True))
        ear = stack.enter_context(nova.running(lab.host(COMPUTE if hosts > 2 else "h1")))
        database = Database(lab.directory, lab.journal)
        database.start()
        stack.callback(keep_logs, lab.directory)
        yield lab, database, ear


def _start_agents(lab: Lab, ear: nova.Nova) -> None:
    for host in lab.hosts.values():
        uplinks = None
        if host.name != COMPUTE:
            uplinks = f"{PHYSICAL}:{OUTSIDE_BRIDGE},{_into_rack(host, lab.settings.datapath)}"
        # As installed, a host keeps its endpoints when its agent takes longer than a lease to restart.
        host.start_agent(
            bridge_mappings=uplinks, unattended_ttl_s=None, dns_upstreams="127.0.0.1", **ear.agent_options
        )
    lab.wait_ready(*lab.hosts)


def _into_rack(host: LabHost, datapath: str) -> str:
    """Give a host an uplink to the physical network of its own rack, such as rack1; return the mapping."""
    rack, bridge = f"rack{host.index}", "br-rack"
    ends = {bridge: "to-out", OUTSIDE_BRIDGE: "to-rack"}
    host.switch.vsctl("add-br", bridge, "--", "set", "bridge", bridge, f"datapath_type={datapath}")
    for at, peer in ((bridge, OUTSIDE_BRIDGE), (OUTSIDE_BRIDGE, bridge)):
        patch = ("type=patch", f"options:peer={ends[peer]}")
        host.switch.vsctl("add-port", at, ends[at], "--", "set", "interface", ends[at], *patch)
    return f"{rack}:{bridge}"


def keep_logs(directory: Path) -> None:
    """Copy all logs into the folder $PLAIT_TEST_LOGS, if it is set."""
    if folder := os.environ.get("PLAIT_TEST_LOGS"):
        for log in directory.rglob("*.log"):
            copy = Path(folder, log.relative_to(directory))
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(log, copy)


def neutron_options(lab: Lab, database: Database, nova_url: str, auth: Options) -> Options:
    folder = lab.directory / "neutron"
    return {
        **auth,
        "DEFAULT": {
            **auth["DEFAULT"],
            "transport_url": "fake://",
            "dns_domain": "cloud.example.",  # without one, ports have no names of their own
            "state_path": folder / "state",
            "api_paste_config": Path(sys.prefix, "etc/neutron/api-paste.ini"),
        },
        "database": {"connection": database.create("neutron")},
        "oslo_concurrency": {"lock_path": folder / "locks"},
        "quotas": {"quota_port": -1, "quota_router": -1},
        "nova": {"auth_type": "none", "endpoint": nova_url},
        "ml2": {"path_mtu": 0},  # The guide's value is for hosts that encrypt.
        "ml2_type_flat": {"flat_networks": "*"},
        "ml2_type_vlan": {"network_vlan_ranges": f"{PHYSICAL}:1000:1999,rack1,rack2"},
        "plait": {"store": lab.settings.store_url},
    }


def _without_users(lab: Lab) -> Options:
    return {
        "DEFAULT": {"auth_strategy": "noauth"},
        "oslo_policy": {"policy_file": _policy(lab.directory)},
    }


def _policy(folder: Path) -> Path:
    """Write a policy that lets administrators do what Nova does: without Keystone, nobody is a service."""
    actions = ["create_port_binding", "delete_port_binding", "activate", "update_port:binding:profile"]
    file = folder / "policy.yaml"
    file.write_text("".join(f'"{action}": "rule:admin_only"\n' for action in actions))
    return file
