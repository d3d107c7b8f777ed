"""OVN in a lab of two hosts, given the same work as Plait: layer 2, port security, no router, no ACLs.

The management system talks to the northbound database over an open connection, as a resident one does, and
plugs devices by the host's own database: no command is started in what is measured. Hosts of background ports
are chassis that exist in the southbound database alone; their ports are bound there, as if they were up.

Source: ovn-architecture(7), ovn-nb(5), ovn-sb(5), ovn-controller(8).
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from tests.support.daemons.ovn import LabOvn, root, version

from frame import plan
from peers.rows import Operation, Rows, add, insert, named, plug, raise_by_one, take, unplug
from plait.lab.endpoint import Endpoint
from plait.lab.errors import LabError
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.net.ovs.vswitch.types import PortIo

PORTION = 100
"""Ports in one transaction."""
MTU_BYTES = 1442
"""Geneve leaves this much of 1,500 bytes. OVN does not announce it, so each container is made with it."""


def missing() -> str:
    """Return why OVN can't be measured; empty when it can."""
    try:
        root()
    except LabError as error:
        return str(error)
    return ""


class Ovn:
    """See `frame.contender.Contender`."""

    def __init__(self, lab: Lab, *, monitor_all: bool) -> None:
        self.lab = lab
        self.name = f"OVN {version()}" + (", monitor-all" if monitor_all else "")
        self._have = 0
        self._stands = False
        self.daemons = LabOvn(lab, monitor_all=monitor_all)
        self.nb = Rows(self.daemons.north, "OVN_Northbound")
        self._sb = Rows(self.daemons.south, "OVN_Southbound")
        self.switches = {
            name: Rows(host.switch.db_socket, "Open_vSwitch") for name, host in lab.hosts.items()
        }
        wait_until(
            lambda: len(self._sb.select("Chassis", ["name"])) == len(lab.hosts), "chassis have registered"
        )
        self.nb.transact(insert("Logical_Switch", {"name": plan.TESTED}))

    def close(self) -> None:
        for rows in (self.nb, self._sb, *self.switches.values()):
            rows.close()

    # -- what is measured

    def grow(self, ports: int) -> None:
        if ports and not self._stands:
            self._base()
        if ports > self._have:
            self.create(self._have, ports - self._have)
            self.confirmed(ports)

    def create(self, first: int, ports: int) -> None:
        self.create_ports(first, ports)
        self.bind(first, ports)

    def create_ports(self, first: int, ports: int) -> None:
        """Logical ports, as a management system makes them."""
        for start in range(first, first + ports, PORTION):
            operations: list[Operation] = []
            members: dict[str, list[Any]] = {}
            for number in range(start, min(start + PORTION, first + ports)):
                place = plan.place(number)
                operations.append(_port(place.name, place.mac, place.address, f"p{number}"))
                members.setdefault(plan.network_name(place.network), []).append(named(f"p{number}"))
            self.nb.transact(*operations, *self.joins(members))
        self._have = first + ports

    def bind(self, first: int, ports: int) -> None:
        """Bind them to their chassis, once northd has made their bindings."""
        chassis = {row["name"]: row["_uuid"] for row in self._sb.select("Chassis", ["_uuid", "name"])}
        wanted = {place.name: place for place in map(plan.place, range(first, first + ports))}

        def known() -> dict[str, Any]:
            rows = self._sb.select("Port_Binding", ["_uuid", "logical_port"])
            found = {row["logical_port"]: row["_uuid"] for row in rows if row["logical_port"] in wanted}
            return found if len(found) == len(wanted) else {}

        bindings = wait_until(known, f"northd has {ports} ports", timeout_s=300, every_s=0.1)
        operations: list[Operation] = [
            {
                "op": "update",
                "table": "Port_Binding",
                "where": [["_uuid", "==", uuid]],
                "row": {"chassis": chassis[f"stub{wanted[name].stub}"], "up": True},
            }
            for name, uuid in bindings.items()
        ]
        for start in range(0, len(operations), PORTION):
            self._sb.transact(*operations[start : start + PORTION])

    def confirmed(self, ports: int = 0) -> None:
        """Wait as `ovn-nbctl --wait=hv sync` does."""
        self.nb.transact(raise_by_one("NB_Global", "nb_cfg"))
        wanted = self.nb.select("NB_Global", ["nb_cfg"])[0]["nb_cfg"]
        wait_until(
            lambda: self.nb.select("NB_Global", ["hv_cfg"])[0]["hv_cfg"] >= wanted,
            "all hosts have confirmed",
            timeout_s=300,
        )

    def attach(self, endpoint: Endpoint) -> None:
        self._create_ports_of([endpoint])
        self.plug([endpoint], endpoint.host.name)

    def attach_all(self, endpoints: list[Endpoint]) -> None:
        self._create_ports_of(endpoints)
        for host in self.lab.hosts:
            self.plug([each for each in endpoints if each.host.name == host], host)
        names = {endpoint.name for endpoint in endpoints}

        def up() -> bool:
            rows = self.nb.select("Logical_Switch_Port", ["name"], [["up", "==", True]])
            return names <= {row["name"] for row in rows}

        wait_until(up, "all ports are up", timeout_s=120, every_s=0.01)
        self.confirmed()

    def detach(self, endpoint: Endpoint) -> None:
        unplug(self.switches[endpoint.host.name], endpoint.device)
        logical = self.nb.select("Logical_Switch_Port", ["_uuid"], [["name", "==", endpoint.name]])
        self.nb.transact(
            take("Logical_Switch", [["name", "==", plan.TESTED]], "ports", [logical[0]["_uuid"]])
        )

    def restart(self, host: str) -> None:
        self.daemons.kill_controller(self.lab.host(host))
        self.daemons.start_controller(self.lab.host(host))
        self.confirmed()

    def nbctl(self, *arguments: str) -> None:
        """Run `ovn-nbctl`, for steps that are not measured."""
        self.daemons.nbctl(*arguments)

    def joins(self, members: Mapping[str, Sequence[Any]]) -> list[Operation]:
        """Put new ports, by the switch that they are of, where they belong."""
        return [
            add("Logical_Switch", [["name", "==", switch]], "ports", ports)
            for switch, ports in members.items()
        ]

    # -- the parts of it

    def _create_ports_of(self, endpoints: Sequence[Endpoint]) -> None:
        self.nb.transact(
            *(_port(each.name, each.mac, each.v4, f"p{n}") for n, each in enumerate(endpoints)),
            *self.joins({plan.TESTED: [named(f"p{n}") for n in range(len(endpoints))]}),
        )

    def plug(self, endpoints: Sequence[Endpoint], host: str) -> None:
        """Give the containers' devices to the host's switch."""
        plug(self.switches[host], [(each.device, each.name) for each in endpoints])

    def _base(self) -> None:
        """Switches, stub chassis, and one port of either host in every switch."""
        for n in range(1, plan.NETWORKS):
            self.nb.transact(insert("Logical_Switch", {"name": plan.network_name(n)}))
        for n in range(plan.STUBS):
            name = f"stub{n}"
            encap = {"type": "geneve", "ip": plan.stub_address(n), "chassis_name": name}
            chassis = {"name": name, "hostname": name, "encaps": ["set", [named("e")]]}
            self._sb.transact(insert("Encap", encap, "e"), insert("Chassis", chassis))
        for n in range(plan.NETWORKS):
            self.nb.transact(
                *(
                    _port(f"anchor{n}-h{h}", plan.anchor_mac(n, h), plan.anchor_address(n, h), f"p{h}")
                    for h in (1, 2)
                ),
                *self.joins({plan.network_name(n): [named("p1"), named("p2")]}),
            )
        for name, host in self.lab.hosts.items():
            plan.plug_anchors(host, (f"anchor{n}-{name}" for n in range(plan.NETWORKS)))
        self._stands = True
        wait_until(
            lambda: (
                len(self.nb.select("Logical_Switch_Port", ["name"], [["up", "==", True]]))
                >= 2 * plan.NETWORKS
            ),
            "anchors are up",
            timeout_s=60,
            every_s=0.05,
        )
        self.confirmed()


def _port(name: str, mac: str, address: str, uuid_name: str) -> Operation:
    place = f"{mac} {address}"
    row = {"name": name, "addresses": place, "port_security": place}
    return insert("Logical_Switch_Port", row, uuid_name)


@contextmanager
def ovn(lab_name: str, *, monitor_all: bool = False, underlay_io: PortIo = PortIo.PACKET) -> Iterator[Ovn]:
    """Two hosts with ovn-controller, the central daemons beside them, and one switch."""
    with Lab.up(lab_name, hosts=2, underlay_io=underlay_io) as lab:
        peer = Ovn(lab, monitor_all=monitor_all)
        try:
            yield peer
        finally:
            peer.close()
