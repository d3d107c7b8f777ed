"""The same Neutron twice: on Plait, and on OVN (ML2/OVN), each with a lab of two hosts.

Machines are plugged into the integration bridge, as Nova does it for both. Background ports are rows in
Neutron's database. Plait gets them as it would after the loss of its store; OVN has as many by itself.

Source: neutron's mechanism driver `ovn`, and its options.
"""

import sys
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from openstack.network.v2.port import Port
from tests.cloud import nova
from tests.cloud.database import Database
from tests.cloud.neutron import Neutron

from frame import plan
from frame.neutron_rows import Copy, copy_port
from frame.plait import Plait
from peers.ovn import Ovn, ovn
from peers.rows import Rows, plug, unplug
from plait.intent import Intent
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.switch import run

EVENTS_APART_S = 1
"""Neutron batches its events for Nova within this time; it can't be less."""
PROJECT = "openstack"
"""Plait's project that holds the cloud."""
_LIKE = "like"
"""The port that others are copies of."""


class NeutronCloud(ABC):
    """Neutron on some network, in a lab. `api` may do everything."""

    name: str

    def __init__(self, lab: Lab, ear: nova.Nova, options: Mapping[str, Mapping[str, Any]]) -> None:
        database = Database(lab.directory, lab.journal)
        database.start()
        self.lab = lab
        self.nova = ear
        self.neutron = Neutron(lab.directory, lab.journal, _options(lab, database, ear, options))
        self.neutron.migrate()
        self.neutron.run()
        self.api = self.neutron.connect()
        self._switches = {
            name: Rows(host.switch.db_socket, "Open_vSwitch") for name, host in lab.hosts.items()
        }
        self._networks: dict[str, str] = {}
        self._ports = 0

    def create_port(self, machine: Endpoint, *, device_id: str) -> Port:
        """Ask Neutron for a machine's port."""
        return self._port(plan.TESTED, machine.host.name, machine.mac, machine.v4, device_id)

    def plug(self, machine: Endpoint, port: Port) -> None:
        """Give the machine's device to its host's switch."""
        plug(self._switches[machine.host.name], [(machine.device, port.id)])

    def delete_port(self, machine: Endpoint, port: Port) -> None:
        """Take the machine's device out, and delete its port."""
        unplug(self._switches[machine.host.name], machine.device)
        self.api.delete_port(port)

    def grow(self, ports: int) -> None:
        """Grow to this many background ports."""
        if ports > self._ports:
            places = [plan.place(number) for number in range(self._ports, ports)]
            copies = [(each.network, _copy_of(each)) for each in places]
            if not self._ports:
                copies += [each for network in range(plan.NETWORKS) for each in _anchors(network)]
            for network in range(plan.NETWORKS):
                like = self._port(plan.network_name(network), "h2", *_like(network), _LIKE)
                copy_port(self.lab.directory, like.id, [each for of, each in copies if of == network])
                self.api.delete_port(like)
            self._add(ports, is_first=not self._ports)
            self._ports = ports

    @abstractmethod
    def _add(self, ports: int, *, is_first: bool) -> None:
        """Synchronise the network with Neutron's database."""

    def _port(self, network: str, host: str, mac: str, address: str, device_id: str) -> Port:
        return self.api.create_port(
            network_id=self._network(network),
            binding_host_id=host,
            device_owner="compute:nova",
            device_id=device_id,
            mac_address=mac,
            fixed_ips=[{"ip_address": address}],
        )

    def _network(self, name: str) -> str:
        if name not in self._networks:
            made = self.api.create_network(name=name)
            self.api.create_subnet(network_id=made.id, ip_version=4, cidr=plan.prefix(int(name[1:])))
            self._networks[name] = made.id
        return self._networks[name]


class OnPlait(NeutronCloud):
    name = "ML2/Plait"

    def _add(self, ports: int, *, is_first: bool) -> None:
        plait = Plait(self.lab, "etcd", {})
        if is_first:
            plait.make_stubs()
        run(
            [str(Path(sys.executable).parent / "plait-neutron"), "sync", *self.neutron.config], timeout_s=1800
        )
        every = self.lab.frontend.run(lambda intent: Intent(intent.store, project=PROJECT).ports.list())
        if is_first:
            for name, host in self.lab.hosts.items():
                plan.plug_anchors(
                    host, (each.id for each in every if each.title.startswith(f"anchor-{name}"))
                )
        plait.announce([each for each in every if (each.host or "").startswith("stub")])
        plait.confirmed(ports)


class OnOvn(NeutronCloud):
    name = "ML2/OVN"

    def __init__(self, peer: Ovn, ear: nova.Nova, options: Mapping[str, Mapping[str, Any]]) -> None:
        super().__init__(peer.lab, ear, options)
        self._peer = peer

    def _add(self, ports: int, *, is_first: bool) -> None:
        self._peer.grow(ports)


def _copy_of(place: plan.Place) -> Copy:
    return Copy(place.name, place.mac, place.address, f"stub{place.stub}")


def _anchors(network: int) -> Sequence[tuple[int, Copy]]:
    """One port of either host."""
    return [
        (
            network,
            Copy(
                f"anchor-h{host}",
                plan.anchor_mac(network, host),
                plan.anchor_address(network, host),
                f"h{host}",
            ),
        )
        for host in (1, 2)
    ]


def _like(network: int) -> tuple[str, str]:
    """MAC and address of the port that others are copies of."""
    return f"0a:03:{network:02x}:00:00:01", f"10.{network}.3.1"


@contextmanager
def ml2_plait(lab_name: str) -> Iterator[NeutronCloud]:
    """Neutron with Plait's driver."""
    with Lab.up(lab_name, hosts=2, store="etcd") as lab, nova.running(lab.host("h1")) as ear:
        lab.start_agents()
        yield OnPlait(lab, ear, {"plait": {"store": lab.settings.store_url, "vif_type": "ovs"}})


@contextmanager
def ml2_ovn(lab_name: str) -> Iterator[NeutronCloud]:
    """Neutron with its own driver for OVN."""
    with ExitStack() as stack:
        peer = stack.enter_context(ovn(lab_name))
        ear = stack.enter_context(nova.running(peer.lab.host("h1")))
        yield OnOvn(
            peer,
            ear,
            {
                "DEFAULT": {"service_plugins": "ovn-router"},
                "ml2": {
                    "mechanism_drivers": "ovn",
                    "extension_drivers": "port_security",
                    "type_drivers": "geneve,vlan",
                    "tenant_network_types": "geneve",
                },
                "ml2_type_geneve": {"vni_ranges": "1:65536", "max_header_size": 38},
                "ovn": {
                    "ovn_nb_connection": f"unix:{peer.daemons.north}",
                    "ovn_sb_connection": f"unix:{peer.daemons.south}",
                },
            },
        )


def _options(
    lab: Lab, database: Database, ear: nova.Nova, more: Mapping[str, Mapping[str, Any]]
) -> Mapping[str, Mapping[str, Any]]:
    """Neutron's options besides those of the documentation."""
    folder = lab.directory / "neutron"
    common = {
        "DEFAULT": {
            "auth_strategy": "noauth",
            "transport_url": "fake://",
            "state_path": folder / "state",
            "api_paste_config": Path(sys.prefix, "etc/neutron/api-paste.ini"),
            "send_events_interval": EVENTS_APART_S,
        },
        "nova": {"auth_type": "none", "endpoint": ear.url},
        "database": {"connection": database.create("neutron")},
        "oslo_concurrency": {"lock_path": folder / "locks"},
        "quotas": {f"quota_{each}": -1 for each in ("network", "subnet", "port")},
    }
    return {name: {**common.get(name, {}), **more.get(name, {})} for name in {**common, **more}}
