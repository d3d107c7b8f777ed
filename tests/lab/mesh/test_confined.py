"""A scripted member, h2, tries each announcement and packet that a confined host may not send.

Each try has an effect on h1 while h2 is not confined. While it is, nothing changes, and `status` names it.
The lab has no managers, so the test writes their record.
"""

import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace
from tests.lab.conftest import lab_name
from tests.lab.mesh.devices import address_of, way_of
from tests.support.traffic import crafted
from tests.support.traffic.wire import Wire

from plait.diagnose.status import overview
from plait.diagnose.why import Question, why
from plait.intent import Intent, PortSpec, ServiceSpec
from plait.lab import netns
from plait.lab.endpoint import Endpoint as LabEndpoint
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.cluster.grants import Confinement, NetworkGrant
from plait.model.codec import encode
from plait.model.entities import Endpoint, Transport
from plait.model.networks.flooding import FRAMES
from plait.model.security.policy import Action, Direction, Protocol
from plait.model.services import Declaration, ServicePort
from plait.model.underlay.tunnels import DEFAULT_PORTS
from plait.model.view.announced import endpoint_of
from plait.store import keys
from plait.store.api import Delete, Put

pytestmark = pytest.mark.slow

SPARE = "10.0.0.200"
PORTS = (ServicePort(Protocol.TCP, 80, 80),)


class Scene:
    """`client` and `hidden` are on h1, `own` on h2, and `database` on h3. Only `hidden` is in red."""

    def __init__(self, lab: Lab) -> None:
        self.lab, self.h1, self.h2 = lab, lab.host("h1"), lab.host("h2")
        self.blue, self.red = (
            lab.network("blue", "10.0.0.0/24", "fd00::/64"),
            lab.network("red", "10.1.0.0/24"),
        )
        lab.frontend.run(self._create_policy)
        self.client = lab.endpoint("client", network="blue", host="h1")
        self.hidden = lab.endpoint("hidden", network="red", host="h1")
        lab.endpoint("guarded", network="blue", host="h1", groups=("admins",))
        self.own = lab.endpoint("own", network="blue", host="h2")
        self.database = lab.endpoint("database", network="blue", host="h3")
        self.far = lab.endpoint("far", network="red", host="h3")
        self.mesh = {name: address_of(lab, host) for name, host in lab.hosts.items()}
        self.honest = endpoint_of(lab.frontend.run(lambda intent: intent.ports.get("own")), "h2", ())
        live = lab.frontend.run(lambda intent: intent.hosts.get("h2")).live
        assert live is not None
        self.confinement = Confinement(
            host="h2",
            mesh_address=live.vtep,
            underlay_mtu_bytes=live.underlay_mtu_bytes,
            networks={self.blue.id: NetworkGrant(addresses=(*self.honest.ips, SPARE), names=("own",))},
        )
        wait_until(self.works, "all endpoints reach each other")

    async def _create_policy(self, intent: Intent) -> None:
        self.admins = await intent.groups.create("admins", ingress=Action.DENY)
        await intent.rules.add(self.admins.id, Direction.INGRESS, remote_group="admins")
        self.service = await intent.services.create(ServiceSpec(name="shop", network="blue", ports=PORTS))
        # Only a host with an engine's port in a network takes its backends from gossip.
        await intent.ports.create(
            PortSpec(name="idle", network="blue", host="h1", device="p0000-000000000", enabled=False)
        )

    def works(self) -> bool:
        targets = self.own.v4, self.own.v6, self.database.v4
        return all(map(self.client.reaches, targets)) and self.hidden.reaches(self.far.v4)

    def confine(self, confinement: Confinement | None) -> None:
        key = keys.confined("h2")
        write = Put(key, encode(confinement)) if confinement else Delete(key)
        self.lab.frontend.run(lambda intent: intent.store.commit([], [write]))
        table = way_of(self.lab, self.h1).filter_table

        def is_in_force() -> bool:
            has_flows = "tun_src" in self.h1.switch.ofctl("dump-flows", "br-int", "table=0")
            return has_flows == ("counter" in self.h1.run("nft", f"list table {table}")) == bool(confinement)

        wait_until(is_in_force, "h1 follows the confinement")

    def state(self) -> set[str]:
        """Return h1's flows, except those that check h2's packets, and its answer for the database's name."""
        flows = {flow for flow in self.h1.switch.flows() if f"tun_src={self.mesh['h2']}" not in flow}
        return flows | set(self.client.exec("dig", "+short", "@10.0.0.1", "database").split())

    def problems(self) -> str:
        verdict = self.lab.frontend.run(lambda intent: overview(intent.store)).verdict
        return "\n".join(problem.text for problem in verdict if problem.name == "h1")

    def wait_reported(self, text: str) -> None:
        wait_until(lambda: text in self.problems(), f"status has {text!r}", timeout_s=60, every_s=0.3)

    def forged(self, **fields: Any) -> Endpoint:
        """Return an endpoint at h2's spare address, which is within its grant but for `fields`."""
        spare = replace(self.honest, port="forged", mac="02:00:00:00:00:66", ips=(SPARE,), names=())
        return replace(spare, sequence=99, **fields)

    @contextmanager
    def announcing(self, endpoint: Endpoint) -> Iterator[None]:
        self.h2.ask("announce", endpoint=encode(endpoint).decode())
        try:
            yield
        finally:
            if endpoint.port == self.honest.port:
                self.h2.ask("announce", endpoint=encode(self.honest).decode())
            else:
                self.h2.ask("withdraw", endpoint=encode(endpoint).decode())

    @contextmanager
    def claiming(self, **fields: Any) -> Iterator[None]:
        self.h2.ask("claim", fields=fields)
        try:
            yield
        finally:
            self.h2.ask("claim", fields={})

    def tunnel(self, vni: int, frame: bytes) -> None:
        """Send a frame from h2 to h1, past h2's switch (RFC 7348, section 5)."""
        with netns.inside(self.h2.namespace, partial(socket.socket, type=socket.SOCK_DGRAM)) as sender:
            header = b"\x08\0\0\0" + vni.to_bytes(3, "big") + b"\0"
            sender.sendto(header + frame, (self.mesh["h1"], DEFAULT_PORTS[Transport.VXLAN]))


@pytest.fixture(scope="module", params=["watch,gossip", "watch"])
def running(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    command = tmp_path_factory.mktemp("member") / "plait"
    script = Path(__file__).with_name("scripted_member.py")
    command.write_text(f'#!/bin/sh\nexec {sys.executable} {script} "$@"\n')
    command.chmod(0o755)
    with Lab.up(lab_name(), hosts=3, encryption=True) as lab:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("plait.lab.host.plait_command", lambda: str(command))
            lab.host("h2").start_agent(reach=request.param)
        lab.host("h1").start_agent(reach=request.param, docker=True)
        lab.start_agents(reach=request.param)
        yield Scene(lab)


with_gossip = pytest.mark.parametrize("running", ["watch,gossip"], indirect=True)


@pytest.fixture
def scene(running: Scene) -> Scene:
    running.confine(None)
    wait_until(lambda: not running.problems() and running.works(), "all is well", every_s=0.2)
    return running


ANNOUNCEMENTS: dict[str, Callable[[Scene], Endpoint]] = {
    "address": lambda scene: scene.forged(ips=(scene.database.v4,)),
    "network": lambda scene: scene.forged(network=scene.red.id, ips=("10.1.0.200",)),
    "port id": lambda scene: scene.forged(port=scene.database.record.port),
    "MAC": lambda scene: scene.forged(mac=scene.database.mac),
    "name": lambda scene: replace(scene.honest, names=("own", "database")),
    "security group": lambda scene: replace(scene.honest, groups=(scene.admins.id,)),
    "the packets to unknown addresses": lambda scene: replace(scene.honest, multicast=(FRAMES,)),
    "port id, of another network": lambda scene: scene.forged(port=scene.far.record.port),
}


@pytest.mark.parametrize("excess", ANNOUNCEMENTS)
def test_an_announcement_beyond_the_grant_changes_nothing(scene: Scene, excess: str) -> None:
    try_announcement(scene, ANNOUNCEMENTS[excess](scene), excess)


@with_gossip
def test_it_cannot_join_a_service_by_gossip(scene: Scene) -> None:
    backends = msgspec.json.encode({scene.service.id: {"declared": Declaration(ports=PORTS)}}).decode()
    try_announcement(scene, replace(scene.honest, backends=backends), "service")


def try_announcement(scene: Scene, endpoint: Endpoint, excess: str) -> None:
    before = scene.state()
    with scene.announcing(endpoint):
        wait_until(lambda: scene.state() != before, "an unconfined host's announcement has an effect")
        scene.confine(scene.confinement)
        wait_until(lambda: scene.state() == before, "the confinement ends the effect")
    wait_until(lambda: not scene.problems(), "h1 has the withdrawal", every_s=0.2)
    with scene.announcing(endpoint):
        scene.wait_reported(f"confined host h2 announces {excess.partition(',')[0]}")
        assert scene.works()
        assert scene.state() == before
    wait_until(lambda: not scene.problems(), "h1 has the withdrawal", every_s=0.2)


PACKETS: dict[str, Callable[[Scene], tuple[str, LabEndpoint, Callable[..., bytes]]]] = {
    "address": lambda scene: (scene.database.v4, scene.client, partial(crafted.udp, data=b"forged")),
    "IPv6 address": lambda scene: (scene.database.v6, scene.client, partial(crafted.udp, data=b"forged")),
    "network": lambda scene: (scene.own.v4, scene.hidden, partial(crafted.udp, data=b"forged")),
    "DHCP offer": lambda scene: (scene.own.v4, scene.client, partial(crafted.dhcp_offer, offered=SPARE)),
    "neighbour advertisement": lambda scene: (
        scene.own.v6,
        scene.client,
        partial(crafted.neighbor_advertisement, target="fd00::99", link=scene.own.mac),
    ),
}


@with_gossip
@pytest.mark.parametrize("excess", PACKETS)
def test_a_packet_beyond_the_grant_does_not_arrive(scene: Scene, excess: str) -> None:
    source, receiver, make = PACKETS[excess](scene)
    network, peer = (scene.red, scene.far) if receiver is scene.hidden else (scene.blue, scene.own)
    frame = make((scene.own.mac, source), (receiver.mac, receiver.v6 if ":" in source else receiver.v4))

    def is_reported() -> bool:
        scene.tunnel(network.vni, frame)
        return f"host h2 has sent packets from {source} to network {network.name!r}" in scene.problems()

    with Wire(receiver.namespace) as wire, Wire(peer.namespace) as honest:
        scene.tunnel(network.vni, frame)
        wire.until(lambda seen: seen == frame)
        scene.confine(scene.confinement)
        scene.h1.switch.appctl("revalidator/wait")
        wait_until(is_reported, "status names h2", every_s=0.5)
        marker = partial(crafted.first_udp, (peer.mac, peer.v4), (receiver.mac, receiver.v4))
        assert frame not in wire.all_before(marker, sender=honest)


@with_gossip
def test_its_live_record_changes_neither_the_mtu_nor_its_address(scene: Scene) -> None:
    before = scene.state()
    with scene.claiming(underlay_mtu_bytes=1350):
        wait_until(lambda: scene.state() != before, "h1 lowers its MTU")
        scene.confine(scene.confinement)
        wait_until(lambda: scene.state() == before, "h1 has its MTU again")
    with scene.claiming(vtep="198.19.0.77"):
        scene.wait_reported("host h2 is refused (it is confined to the address")


@with_gossip
def test_it_cannot_move_the_path_between_two_other_hosts(scene: Scene) -> None:
    def is_moved() -> bool:
        scene.h2.ask("tell", address=scene.mesh["h1"], words=["meet", scene.mesh["h3"], "51900"])
        return ":51900" in scene.h1.agent_log.read_text()

    scene.confine(scene.confinement)
    assert scene.h2.ask("tell", address=scene.mesh["h1"], words=["where"])
    assert not is_moved()
    scene.confine(None)
    assert is_moved()
    wait_until(scene.works, "h1 finds h3 again", timeout_s=120)


@with_gossip
def test_the_guard_survives_a_restart_and_follows_a_smaller_grant(scene: Scene) -> None:
    before = scene.state()
    scene.confine(scene.confinement)
    with scene.announcing(ANNOUNCEMENTS["port id"](scene)):
        scene.h1.kill_agent()
        scene.lab.start_agents(reach="watch,gossip")
        scene.wait_reported("confined host h2 announces port id")
        wait_until(lambda: scene.state() == before, "h1 has its flows")
    scene.confine(replace(scene.confinement, networks={}))
    wait_until(lambda: not scene.own.reaches(scene.client.v4), "h1 refuses the endpoint")
    verdict = scene.lab.frontend.run(lambda intent: why(intent.store, "default", "own", "client", Question()))
    assert verdict.reason == "'own' is on confined host 'h2', which has no right to network 'blue'"
    scene.confine(scene.confinement)
    wait_until(lambda: scene.works() and not scene.lab.differences(), "the endpoint is back")


@with_gossip
def test_it_reaches_no_other_port_of_a_host_in_the_mesh(scene: Scene) -> None:
    def connects(host: str) -> bool:
        with netns.inside(scene.lab.host(host).namespace, socket.socket) as client:
            client.settimeout(3)
            return client.connect_ex((scene.mesh["h1"], 22)) == 0

    with netns.inside(scene.h1.namespace, partial(socket.create_server, ("", 22))):
        assert connects("h2")
        scene.confine(scene.confinement)
        assert (connects("h2"), connects("h3")) == (False, True)
        scene.wait_reported("confined host h2 has sent packets to this host's own ports")
