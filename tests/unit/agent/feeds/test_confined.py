"""A confined host's records in another host's view. The lab has the same with real hosts."""

import random
from itertools import permutations

import msgspec
import pytest
from msgspec.structs import replace

from plait.agent.engine import Engine
from plait.agent.feeds.confined import ScreenedEndpoints
from plait.diagnose.status import overview
from plait.features.encryption.identities import Identities
from plait.intent.cluster.host_states import host_states
from plait.intent.lookup.reading import read_of_host
from plait.intent.services.merging import merged
from plait.model.cluster.grants import Confinement, NetworkGrant
from plait.model.cluster.reachability import PROBES_HOSTS, HostReachability
from plait.model.codec import encode
from plait.model.entities import Endpoint, Health, LiveHost, Network, ReachMode
from plait.model.security.policy import Protocol
from plait.model.services import Backend, Declaration, ServicePort
from plait.model.underlay.mesh import MeshHost
from plait.model.view.announced import backends_of
from plait.model.view.records import Change
from plait.model.view.screening import objection_to
from plait.model.view.view import View
from plait.reach.records import apart
from plait.store import keys
from plait.store.api import Put
from plait.store.memory import MemoryStore
from plait.store.view_loader import ConfinedSource, ViewLoader

NETWORK = Network(id="n", name="n", vni=1)
GRANT = NetworkGrant(addresses=("10.0.0.2", "10.0.0.3"), groups=("web",), names=("web",), services=("shop",))
H2 = Confinement(host="h2", mesh_address="198.19.0.2", networks={"n": GRANT})
OWN = Endpoint(network="n", port="own", mac="02:00:00:00:00:02", host="h2", ips=("10.0.0.2",))
OTHER = Endpoint(network="n", port="other", mac="02:00:00:00:00:09", host="h3", ips=("10.0.0.9",))


class Receiver:
    def __init__(self, *records: Endpoint | Confinement | Network | Backend) -> None:
        self.engine = Engine("h1")
        self.feed = ScreenedEndpoints(self.engine)
        for record in (NETWORK, *records):
            self.take(record)

    def take(self, record: Endpoint | Confinement | Network | Backend) -> None:
        if isinstance(record, Endpoint):
            self.feed.change([Change(Endpoint, self._id(record), record)])
        else:
            self.engine.change([Change(type(record), record.id, record)])

    def withdraw(self, endpoint: Endpoint) -> None:
        self.feed.change([Change(Endpoint, self._id(endpoint), None)])

    def _id(self, endpoint: Endpoint) -> str:
        is_apart = endpoint.host in self.feed.hosts
        return apart(endpoint.network, endpoint.port, endpoint.host) if is_apart else endpoint.port

    @property
    def endpoints(self) -> set[Endpoint]:
        return set(self.engine.view.all(Endpoint))

    @property
    def faults(self) -> str:
        return " ".join(problem.text for problem in self.engine.faults.health().problems)


def test_an_endpoint_counts_once_its_grant_arrives() -> None:
    receiver = Receiver(replace(H2, networks={}), OWN)
    assert (receiver.endpoints, "host h2 announces network 'n'" in receiver.faults) == (set(), True)
    receiver.take(H2)
    assert (receiver.endpoints, receiver.faults) == ({OWN}, "")
    receiver.take(replace(NETWORK, reach=ReachMode.ASK))
    assert receiver.endpoints == set()


def test_an_endpoint_loses_all_that_is_not_granted() -> None:
    more = {"ips": (*OWN.ips, *OTHER.ips), "learned": OTHER.ips, "macs": ((OWN.ips[0], OTHER.mac),)}
    announced = replace(OWN, groups=("db", "web"), names=("db", "web"), direct_number=1, **more)
    for records in permutations((H2, announced)):
        assert Receiver(*records).endpoints == {replace(OWN, groups=("web",), names=("web",))}


@pytest.mark.parametrize("field", ["port", "mac"])
@pytest.mark.parametrize("is_owner_confined", [False, True])
def test_the_owner_of_a_port_wins_in_any_order(field: str, is_owner_confined: bool) -> None:
    grant = NetworkGrant(addresses=OTHER.ips, ports=((OTHER.port, OTHER.mac),))
    confined = H2, Confinement(host="h3" if is_owner_confined else "h4", networks={"n": grant})
    forged = replace(OWN, sequence=9, **{field: getattr(OTHER, field)})
    for records in permutations((forged, OTHER)):
        receiver = Receiver(*confined, *records)
        assert (receiver.endpoints, "host h2 announces" in receiver.faults) == ({OTHER}, True)
        receiver.withdraw(forged)
        assert (receiver.endpoints, receiver.faults) == ({OTHER}, "")


def test_it_shares_a_granted_name_but_no_other_containers_id() -> None:
    other = replace(OTHER, names=("web", "b" * 12))
    receiver = Receiver(H2, replace(OWN, names=("web", "a" * 12, "B" * 12)), other)
    assert receiver.endpoints == {replace(OWN, names=("web", "a" * 12)), other}


def test_it_cannot_take_the_place_of_a_backend_whose_host_is_down() -> None:
    backend = Backend(service="db", port="other", network="n", ips=OTHER.ips, slots=(0,))
    assert Receiver(H2, replace(OWN, port="other"), backend).endpoints == set()


def test_it_joins_only_granted_services_and_redefines_none() -> None:
    theirs, ours = (Declaration(ports=(ServicePort(Protocol.TCP, 80, target),)) for target in (22, 80))
    declared = msgspec.json.encode({id: {"declared": replace(theirs, sequence=9)} for id in ("db", "shop")})
    receiver = Receiver(H2, replace(OWN, backends=declared.decode()))
    (backend,) = backends_of(*receiver.endpoints)
    assert (backend.service, "announces service 'db'" in receiver.faults) == ("shop", True)
    assert merged([backend]).ports == theirs.ports
    assert merged([backend, replace(backend, port="other", declared=ours)]).ports == ours.ports


def test_no_history_of_announcements_changes_another_hosts_endpoint() -> None:
    chance, receiver = random.Random(1), Receiver(H2)
    for _ in range(500):
        forged = replace(
            OWN,
            port=chance.choice(("own", "next", "other", "@h3/n/other", "a/b", "")),
            mac=chance.choice((OWN.mac, OTHER.mac, "02:00:00:00:00:03")),
            ips=tuple(chance.sample((*GRANT.addresses, *OTHER.ips), chance.randrange(3))),
            backends=chance.choice(("", "[", '{"shop": 1}')),
        )
        is_announced = chance.random() < 0.7
        (receiver.take if is_announced else receiver.withdraw)(OTHER)
        chance.choice((receiver.take, receiver.withdraw))(forged)
        assert (OTHER in receiver.endpoints) == is_announced
        assert len({endpoint.mac for endpoint in receiver.endpoints}) == len(receiver.endpoints)
        assert {ip for endpoint in receiver.endpoints - {OTHER} for ip in endpoint.ips} <= {*GRANT.addresses}


def test_a_host_whose_confinement_is_unreadable_has_no_rights() -> None:
    loader = ViewLoader(View("h1"))
    loader.load(loader.open([(ConfinedSource, "")]), lambda prefix: {"h2": b"{"})
    assert loader.view.get(Confinement, "h2") == Confinement(host="h2")


def test_its_report_makes_no_host_unreachable() -> None:
    h1 = LiveHost(name="h1", vtep="198.19.0.1", abilities=(PROBES_HOSTS,))
    hosts = h1, LiveHost(name="h2", vtep="198.19.0.2", misses=("h1",))
    assert [HostReachability(hosts, confined).lost_by("h1") for confined in ((), ("h2",))] == [("h2",), ()]


def test_it_makes_no_host_open_a_further_udp_port() -> None:
    host = LiveHost(name="h2", vtep=H2.mesh_address, vxlan_port=443)
    assert "UDP port 443" in objection_to(host, H2, [])
    assert objection_to(host, H2, [replace(host, name="h3")]) == ""


def test_it_is_no_peer_at_another_address_in_the_mesh() -> None:
    here = MeshHost(name="h1", address="198.19.0.1", public_key="A" * 43 + "=")
    identities = Identities(here, [MeshHost(name="h2", address="198.19.0.7", public_key="E" * 43 + "=")])
    identities.confined = {"h2": H2.mesh_address}
    identities.decide(here)
    assert (identities.accepted, list(identities.refused)) == ({}, ["h2"])


@pytest.mark.parametrize("is_readable", [False, True])
async def test_commands_believe_no_record_of_its_about_another_host(is_readable: bool) -> None:
    store, h1 = MemoryStore(), LiveHost(name="h1", vtep="198.19.0.1")
    forged = {keys.host("h2"): replace(h1, vtep=H2.mesh_address), keys.health("h2"): Health(host="h1")}
    writes = [Put(key, encode(record) if is_readable else b"{") for key, record in forged.items()]
    await store.commit([], [Put(keys.host("h1"), encode(h1)), *writes])
    assert (await read_of_host(store, "h1")).hosts == {"h1": h1}
    assert [(state.live, state.health) for state in await host_states(store)] == [(h1, None), (None, None)]
    assert "h2" in [problem.name for problem in (await overview(store)).verdict]
