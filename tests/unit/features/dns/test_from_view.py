"""Entries for a host's resolver: worked out anew exactly when its view changes."""

from typing import Any

import pytest
from msgspec.structs import replace

from plait.agent.engine import Engine
from plait.features.dns.feed import EntryFeed
from plait.features.dns.resolver.entries import (
    Client,
    EntryKey,
    NamedEndpoint,
    NamedNetwork,
    NamedService,
    Restriction,
)
from plait.model.engines.container_dns import ContainerDns, JoinedNetwork
from plait.model.entities import (
    AddressPair,
    Endpoint,
    FixedAddress,
    Ipv6Mode,
    LiveHost,
    Network,
    Port,
    Subnet,
)
from plait.model.security.policy import Action, Direction, Group, Protocol, Rule
from plait.model.services import Backend, BackendCheck, BackendHealth, Check, Service, ServicePort
from plait.model.view.announced import endpoint_of
from plait.model.view.records import Attachment, Change, Claim

SLAAC = Subnet(id="v6", name="v6", network="n", prefix="fd00::/64", ipv6_mode=Ipv6Mode.SLAAC)
SERVICE = Service(
    id="s",
    name="Shop",
    network="n",
    mac="02:00:00:00:00:99",
    addresses=(FixedAddress("sub", "10.0.0.100"),),
    ports=(ServicePort(Protocol.TCP, 80, 8080, "http"),),
)


def remote(**changes: Any) -> Endpoint:
    fields: dict[str, Any] = {"network": "n", "port": "r", "mac": "02:00:00:00:00:02", "host": "h2"}
    return Endpoint(**fields | {"ips": ("10.0.0.3",), "names": ("db",)} | changes)


class Feed:
    def __init__(self) -> None:
        self.engine = Engine("h1")
        self.feeding = EntryFeed(self.engine, lambda: None)
        self.entries: dict[EntryKey, object] = {}
        self.changes_sent = 0

    def change(self, record: Any, id: str, value: Any) -> None:
        self.engine.change([Change(record, id, value)])
        while self.feeding.is_stale:
            for each in self.feeding.changes():
                self.changes_sent += 1
                self.entries[EntryKey(each.kind, each.id)] = each.entry
                if each.entry is None:
                    del self.entries[EntryKey(each.kind, each.id)]


@pytest.fixture
def fed() -> Feed:
    made = Feed()
    port = Port(
        id="p",
        name="Web",
        network="n",
        mac="02:00:00:00:00:01",
        host="h1",
        hostname="www",
        addresses=(FixedAddress("sub", "10.0.0.2"),),
    )
    made.change(Network, "n", Network(id="n", name="blue", vni=5))
    made.change(Subnet, "sub", Subnet(id="sub", name="sub", network="n", prefix="10.0.0.0/24"))
    made.change(Port, "p", port)
    made.change(Attachment, "p", Attachment("p", 7))
    made.change(LiveHost, "h2", LiveHost(name="h2", vtep="172.16.0.2"))
    made.change(Endpoint, "r", remote())
    made.change(Service, "s", SERVICE)
    for port_id, address in (("p", "10.0.0.2"), ("r", "10.0.0.3")):
        backend = Backend(service="s", port=port_id, network="n", ips=(address,), slots=(0,))
        made.change(Backend, backend.id, backend)
    return made


def backends(fed: Feed) -> tuple[str, ...]:
    service = fed.entries[EntryKey("service", "s")]
    assert isinstance(service, NamedService)
    return service.backends


def test_the_resolver_gets_all_entries(fed: Feed) -> None:
    assert fed.entries == {
        EntryKey("client", "7"): Client("n", port="p"),
        EntryKey("network", "n"): NamedNetwork("blue", "default", (("10.0.0.0/24", None),)),
        EntryKey("endpoint", "p"): NamedEndpoint("n", ("web", "www"), ("10.0.0.2",), "h1"),
        EntryKey("endpoint", "r"): NamedEndpoint("n", ("db",), ("10.0.0.3",), "h2"),
        EntryKey("service", "s"): NamedService(
            "n", ("shop",), ("10.0.0.100",), ("10.0.0.2", "10.0.0.3"), (("tcp", 80, "http"),)
        ),
    }
    assert len(fed.feeding.everything()) == 5


def test_names_get_no_change_when_a_record_does_not_concern_them(fed: Feed) -> None:
    before = fed.changes_sent
    fed.change(Endpoint, "r", remote(multicast=("224.0.0.251",)))
    assert fed.changes_sent == before


def test_the_resolver_gets_a_change_of_a_name_alone(fed: Feed) -> None:
    fed.change(Endpoint, "r", remote(names=("db", "sql")))
    assert fed.entries[EntryKey("endpoint", "r")] == NamedEndpoint("n", ("db", "sql"), ("10.0.0.3",), "h2")


def test_names_go_with_their_endpoint_and_stay_while_its_host_is_only_suspected(fed: Feed) -> None:
    fed.change(LiveHost, "h2", None)
    assert EntryKey("endpoint", "r") in fed.entries
    fed.change(Endpoint, "r", None)
    assert EntryKey("endpoint", "r") not in fed.entries
    fed.change(Attachment, "p", None)
    fed.change(Port, "p", None)
    assert not {kind for kind, _ in fed.entries} & {"endpoint", "client"}


def test_a_backend_is_one_of_the_tasks_as_long_as_it_gets_connections(fed: Feed) -> None:
    dead = BackendHealth(service="s", port="p", host="h1", is_alive=False, reason="refused")
    fed.change(BackendHealth, dead.id, dead)
    assert backends(fed) == ("10.0.0.3",)
    fed.change(BackendHealth, dead.id, None)
    fed.change(LiveHost, "h2", None)
    assert backends(fed) == ("10.0.0.2",)
    fed.change(LiveHost, "h2", LiveHost(name="h2", vtep="172.16.0.2"))
    draining = Backend(service="s", port="r", network="n", ips=("10.0.0.3",), slots=(0,), is_draining=True)
    fed.change(Backend, draining.id, draining)
    assert backends(fed) == ("10.0.0.2",)
    fed.change(Attachment, "p", None)
    assert backends(fed) == ()


def test_a_backend_by_address_is_a_task_until_it_drains(fed: Feed) -> None:
    for is_draining in (False, True):
        machine = Backend(service="s", ips=("192.0.2.7",), slots=(5,), is_draining=is_draining)
        fed.change(Backend, machine.id, machine)
        assert ("192.0.2.7" in backends(fed)) is not is_draining


def test_backends_that_share_an_address_are_one_task(fed: Feed) -> None:
    for slot, name in enumerate("ab", 5):
        member = Backend(service="s", ips=("192.0.2.7",), slots=(slot,), name=name)
        fed.change(Backend, member.id, member)
    assert backends(fed).count("192.0.2.7") == 1


def test_a_failed_check_of_an_address_counts_only_while_its_host_lives(fed: Feed) -> None:
    machine = Backend(service="s", ips=("192.0.2.7",), slots=(5,), health=BackendCheck(Check.TCP))
    health = BackendHealth(service="s", port=machine.key, host="h2", is_alive=False)
    fed.change(Backend, machine.id, machine)
    fed.change(BackendHealth, health.id, health)
    assert "192.0.2.7" not in backends(fed)
    fed.change(LiveHost, "h2", None)
    assert backends(fed) == ("10.0.0.2",), "an unchecked address is the last choice"
    fed.change(Attachment, "p", None)
    assert backends(fed) == ("192.0.2.7",)


def test_a_backend_on_an_unattended_host_is_a_task_only_if_no_other_one_is(fed: Feed) -> None:
    fed.change(LiveHost, "h2", LiveHost(name="h2", vtep="172.16.0.2", is_unattended=True))
    assert backends(fed) == ("10.0.0.2",)
    fed.change(Attachment, "p", None)
    assert backends(fed) == ("10.0.0.3",)


def test_a_container_finds_the_names_of_all_its_networks(fed: Feed) -> None:
    def plug(id: str, network: str, ofport: int) -> None:
        mac = f"02:00:00:00:01:{ofport:02x}"
        port = Port(id=id, name=id, network=network, mac=mac, host="h1", namespace="/run/netns/c")
        fed.change(Port, id, port)
        fed.change(Attachment, id, Attachment(id, ofport))

    plug("one", "n", 8)
    plug("two", "m", 9)
    assert fed.entries[EntryKey("client", "7")] == Client("n", port="p")
    assert fed.entries[EntryKey("client", "8")] == Client("n", ("m",), port="one")
    assert fed.entries[EntryKey("client", "9")] == Client("m", ("n",), port="two")
    fed.change(Port, "two", None)
    assert fed.entries[EntryKey("client", "8")] == Client("n", port="one")


def test_a_machine_finds_the_names_of_all_its_networks_and_a_clouds_guest_does_not(fed: Feed) -> None:
    first = fed.engine.view.get(Port, "p")
    second, foreign = (replace(first, id=id, name=id, network=f"of-{id}", addresses=()) for id in "qx")
    for port, ofport, machine in ((first, 7, "one"), (second, 8, "one"), (foreign, 9, "other")):
        fed.change(Attachment, port.id, Attachment(port.id, ofport, machine))
        fed.change(Port, port.id, port)

    def beside() -> list[tuple[str, ...]]:
        return [client.beside for number in "789" if (client := fed.entries.get(EntryKey("client", number)))]

    assert beside() == [("of-q",), ("n",), ()]
    fed.change(Port, "q", replace(second, tenant="t"))
    assert beside() == [(), (), ()]
    fed.change(Port, "q", second)
    assert beside() == [("of-q",), ("n",), ()]
    fed.change(Attachment, "q", None)
    assert beside() == [(), ()]


@pytest.mark.parametrize("disabled", [Port, Network])
def test_a_disabled_nic_gives_a_machine_neither_its_names_nor_its_egress(fed: Feed, disabled) -> None:
    port = replace(fed.engine.view.get(Port, "p"), id="q", name="q", network="m", addresses=())
    records = {Network: Network(id="m", name="front", vni=6), Port: port}
    fed.change(Network, "n", Network(id="n", name="blue", vni=5, is_internal=True))
    for kind, record in records.items():
        fed.change(kind, record.id, record)
    for id, ofport in (("p", 7), ("q", 8)):
        fed.change(Attachment, id, Attachment(id, ofport, "machine"))
    for enabled, expected in ((False, ((), "p")), (True, (("m",), "q"))):
        fed.change(disabled, records[disabled].id, replace(records[disabled], enabled=enabled))
        client = fed.entries[EntryKey("client", "7")]
        assert (client.beside, client.port) == expected


def test_an_internal_nic_does_not_lift_the_restriction_of_a_machines_other_one(fed: Feed) -> None:
    fed.change(Network, "n", Network(id="n", name="blue", vni=5, is_internal=True))
    fed.change(Network, "m", Network(id="m", name="front", vni=6))
    fed.change(Group, "g", Group(id="g", name="g", restrict_dns=True))
    other = replace(
        fed.engine.view.get(Port, "p"), id="q", name="q", network="m", addresses=(), groups=("g",)
    )
    fed.change(Port, "q", other)
    for id, ofport in (("p", 7), ("q", 8)):
        fed.change(Attachment, id, Attachment(id, ofport, "machine"))
    assert fed.entries[EntryKey("client", "7")].restriction.group == "g"


def test_a_denial_of_egress_restricts_a_client_while_no_group_of_it_allows_all_addresses(fed: Feed) -> None:
    fed.change(Group, "g", Group(id="g", name="g", egress=Action.DENY, dns_follows_egress=True))
    fed.change(Group, "web", Group(id="web", name="web"))
    fed.change(Port, "p", replace(fed.engine.view.get(Port, "p"), groups=("g", "web")))
    fed.change(Attachment, "p", Attachment("p", 7, "machine"))
    rule = Rule(id="r", name="r", group="web", direction=Direction.EGRESS)
    for record, is_restricted in ((rule, False), (replace(rule, remote_group="g"), True), (None, True)):
        fed.change(Rule, "r", record)
        restriction = fed.entries[EntryKey("client", "7")].restriction
        assert restriction == (Restriction(frozenset(), "g", frozenset()) if is_restricted else None)


def test_physical_networks_have_names(fed: Feed) -> None:
    fed.change(Network, "out", Network(id="out", name="out", vni=9, physical="public"))
    assert fed.entries[EntryKey("network", "out")] == NamedNetwork("out", "default", is_physical=True)


def test_removed_records_leave_nothing_in_the_feed(fed: Feed) -> None:
    held = (fed.feeding._entries, fed.feeding._readers._readers, fed.feeding._stale)
    before = [len(each) for each in held]
    for number in range(200):
        port = Port(id=f"g{number}", name=f"guest{number}", network="n", mac="02:00:00:00:00:03", host="h1")
        fed.change(Port, port.id, port)
        fed.change(Attachment, port.id, Attachment(port.id, 8))
        fed.change(Endpoint, f"far{number}", remote(port=f"far{number}"))
        fed.change(Attachment, port.id, None)
        fed.change(Port, port.id, None)
        fed.change(Endpoint, f"far{number}", None)
    assert [len(each) for each in held] == before


def test_a_name_stands_for_the_lasting_address_that_a_guest_made(fed: Feed) -> None:
    of_mac, link, lasting, temporary = "fd00::ff:fe00:2", "fe80::7:1", "fd00::7:2", "fd00::7:3"
    fed.change(Subnet, SLAAC.id, SLAAC)

    def ips(*made: str) -> tuple[str, ...]:
        fed.change(Endpoint, "r", remote(ips=("10.0.0.3", of_mac, *made), learned=made))
        entry = fed.entries[EntryKey("endpoint", "r")]
        assert isinstance(entry, NamedEndpoint)
        return entry.ips

    assert ips() == ("10.0.0.3", of_mac)
    assert ips(temporary) == ("10.0.0.3", of_mac)
    assert ips(link) == ("10.0.0.3", of_mac)
    assert ips(link, lasting, temporary) == ("10.0.0.3", lasting)
    assert ips(link, "10.0.0.200", "fd01::200", lasting) == ("10.0.0.3", lasting)


def test_a_name_does_not_resolve_to_a_machine_behind_the_endpoint(fed: Feed) -> None:
    behind = ("fe80::7:1", "fd00::7:2")
    macs = tuple((address, "02:00:00:00:00:77") for address in behind)
    fed.change(Subnet, SLAAC.id, SLAAC)
    fed.change(Endpoint, "r", remote(ips=("10.0.0.3", *behind), learned=behind, macs=macs))
    assert fed.entries[EntryKey("endpoint", "r")] == NamedEndpoint("n", ("db",), ("10.0.0.3",), "h2")


def test_a_name_does_not_resolve_to_a_virtual_ip_on_any_host(fed: Feed) -> None:
    port = replace(fed.engine.view.get(Port, "p"), address_pairs=(AddressPair("10.0.0.200/32"),))
    fed.change(Port, "p", port)
    fed.change(Claim, "p", Claim("p", ("10.0.0.200",)))
    announced = endpoint_of(port, "h2", (), fed.engine.view.endpoint("p"))
    assert announced.ips == ("10.0.0.2", "10.0.0.200")
    fed.change(Endpoint, "r", replace(announced, port="r"))
    assert [fed.entries[EntryKey("endpoint", id)].ips for id in "pr"] == [("10.0.0.2",)] * 2


@pytest.mark.parametrize("is_internal", [True, False])
def test_lookups_count_for_the_port_by_which_a_container_connects(fed: Feed, is_internal: bool) -> None:
    asking = replace(fed.engine.view.get(Port, "p"), namespace="/run/netns/c")
    fed.change(Port, "p", asking)
    fed.change(Network, "n", Network(id="n", name="blue", vni=5, is_internal=is_internal))
    fed.change(Network, "m", Network(id="m", name="front", vni=6))
    fed.change(Port, "q", replace(asking, id="q", name="q", network="m", addresses=(), groups=("g",)))
    key = EntryKey("client", "7")
    assert key not in fed.entries, "the group has not arrived"
    fed.change(Group, "g", Group(id="g", name="g", restrict_dns=True))
    assert (fed.entries[key].port, fed.entries[key].restriction.group) == ("q", "g")
    fed.change(Port, "q", None)
    assert (fed.entries[key].port, fed.entries[key].restriction) == ("p", None)


@pytest.mark.parametrize("reason", ["has_net_admin", "forwards_inside"])
def test_docker_gets_outside_names_only_while_the_container_reaches_its_servers(fed: Feed, reason) -> None:
    def prefers_docker() -> bool:
        return fed.entries[EntryKey("sandbox", path)].prefers_docker

    path, group = "/var/run/docker/netns/0123456789ab", Group(id="g", name="g")
    port = replace(fed.engine.view.get(Port, "p"), namespace=path, groups=("g",))
    fed.change(Group, "g", group)
    fed.change(Port, "p", port)
    fed.change(ContainerDns, "c", ContainerDns("c", path, (), **{reason: True}))
    assert not prefers_docker()
    fed.change(Port, "p", replace(port, foreign_networks=("proxy",), has_foreign_egress=True))
    assert prefers_docker()
    fed.change(Group, "g", replace(group, egress=Action.DENY))
    assert not prefers_docker()
    fed.change(Group, "g", group)
    fed.change(Rule, "r", Rule(id="r", name="r", group="g", direction=Direction.EGRESS, action=Action.DENY))
    assert not prefers_docker()


def test_a_container_that_has_lost_its_port_keeps_only_its_names_on_bridges(fed: Feed) -> None:
    def names() -> list[tuple[str, ...]]:
        return [joined.names for joined in fed.entries[EntryKey("container", "c")].networks]

    port = replace(fed.engine.view.get(Port, "p"), namespace="/var/run/docker/netns/0123456789ab")
    networks = (
        JoinedNetwork("d1", "back", port.network, ("db",)),
        JoinedNetwork("d2", "bridged", "", ("sql",)),
    )
    fed.change(Port, "p", port)
    fed.change(ContainerDns, "c", ContainerDns("c", port.namespace, networks))
    assert names() == [("db",), ("sql",)]
    fed.change(Port, "p", None)
    assert names() == [(), ("sql",)]


def test_a_client_has_docker_s_names_of_its_networks(fed: Feed) -> None:
    port = fed.engine.view.get(Port, "p")
    fed.change(Port, "p", replace(port, namespace="/var/run/docker/netns/0123456789ab"))
    ours = JoinedNetwork("d1", "shop_front", "n", ("web",), ("10.0.0.2",), (("sql", "db"),))
    networks = JoinedNetwork("d2", "proxy"), ours
    fed.change(ContainerDns, "c", ContainerDns("c", "/var/run/docker/netns/0123456789ab", networks))
    joined = fed.entries[EntryKey("client", "7")].joined
    assert joined == (JoinedNetwork("", "shop_front", "n", links=ours.links),)
