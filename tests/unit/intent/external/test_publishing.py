"""Published ports: who has a number where, and where it leads."""

import pytest
from tests.unit.intent.outside import routed_out

from plait.intent import Intent, IntentError, InUse, NotFound, PortSpec, Taken, audit
from plait.intent.external.publishing import PortNumber, parse_number, parse_numbers
from plait.intent.services.service_spec import ServiceSpec
from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.model.routing.external import Publication
from plait.model.security.policy import Protocol
from plait.model.services import ServicePort
from plait.store import keys
from plait.store.memory import MemoryStore


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        ("80", PortNumber(80)),
        ("8080:80", PortNumber(8080, 80)),
        ("53/udp", PortNumber(53, None, Protocol.UDP)),
        ("8080:80/tcp", PortNumber(8080, 80)),
    ],
)
def test_numbers_are_written_in_one_way(text: str, wanted: PortNumber) -> None:
    assert parse_number(text) == wanted


@pytest.mark.parametrize("text", ["", "x", "80/sctp", "80/", "80:", ":80", "-1", "1/2/3", "80:80:80", "８０"])
def test_invalid_port_number_is_refused(text: str) -> None:
    with pytest.raises(Invalid, match="write it like 8080:80/tcp"):
        parse_number(text)


def test_ranges_are_written_like_numbers() -> None:
    assert parse_numbers("8000-8001") == [PortNumber(8000), PortNumber(8001)]
    assert parse_numbers("53-54:153-154/udp") == [
        PortNumber(53, 153, Protocol.UDP),
        PortNumber(54, 154, Protocol.UDP),
    ]
    for text in ("9-8", "8-9:80", "8-9:80-82", "8:80-81"):
        with pytest.raises(Invalid, match="no rising ranges of one length"):
            parse_numbers(text)
    with pytest.raises(Invalid, match="port '8-9' is a range: write each number by itself"):
        parse_number("8-9")


async def test_a_published_port_stands_below_its_network_and_its_target(
    intent: Intent, store: MemoryStore
) -> None:
    await routed_out(intent)
    port = await intent.ports.get("a")
    made = await intent.published.publish(parse_number("8080:80"), network="ext", port="a", name="web")
    assert (made.number, made.target_port, made.host) == (8080, 80, None)
    assert (made.port, made.port_network, made.inside) == (port.id, port.network, ("10.0.0.2", "fd00::2"))
    items = (await store.snapshot("")).items
    for key in (keys.publication(made.id), keys.publication_on_network(made.network, made.id)):
        assert decode(Publication, items[key].value) == made
    assert items[keys.used(port.id, "publication", made.id)].value == b"web"
    assert items[keys.published(made.network, "tcp", 8080, None)].value == made.id.encode()
    assert await intent.published.get("8080/tcp") == made
    assert await intent.published.unpublish("8080/tcp") == made
    assert await intent.published.list() == []


async def test_a_number_is_one_things_at_a_host(intent: Intent, refused) -> None:
    await routed_out(intent)
    for host in ("h1", "h2"):
        await intent.hosts.create(host)
    publish = intent.published.publish
    eighty = parse_number("80")
    port = await intent.ports.get("a")
    await publish(eighty, network="ext", port="a", host="h1", name="one")
    taken = (
        "port 80/tcp of network 'ext' is published at host 'h1' already, as 'one', and forwards to "
        f"port 'a' ({port.id}): choose another number"
    )
    await refused(publish(eighty, network="ext", port="b", host="h1"), Taken, taken)
    await refused(publish(eighty, network="ext", port="b"), Taken, taken)
    await publish(eighty, network="ext", port="b", host="h2", name="two")
    await publish(parse_number("80/udp"), network="ext", port="b", name="all")
    everywhere = "port 80/udp of network 'ext' is published at every host already, as 'all'"
    for host in ("h1", None):
        await refused(publish(parse_number("80/udp"), network="ext", port="a", host=host), Taken, everywhere)
    await refused(
        intent.published.unpublish("80/tcp"), IntentError, "2 published ports are 80/tcp (one, two)"
    )
    for name in ("one", "two", "all"):
        await intent.published.unpublish(name)
    await publish(eighty, network="ext", port="b")


async def test_a_published_port_that_can_not_be_is_refused(intent: Intent, refused) -> None:
    await routed_out(intent)
    eighty = parse_number("80")
    publish = intent.published.publish
    await intent.hosts.create("h1")
    await publish(parse_number("81"), network="ext", port="a", name="p")
    await refused(publish(eighty, network="web", port="a"), IntentError, "network 'web' is not external")
    await refused(publish(eighty, network="ext", port="nope"), NotFound, "there is no port 'nope'")
    await refused(publish(eighty, network="ext", service="nope"), NotFound, "there is no service 'nope'")
    await refused(
        publish(eighty, network="ext"), Invalid, "either a port or a service as its target: name one of them"
    )
    await refused(publish(eighty, network="ext", port="a", host="h9"), NotFound, "host 'h9' is not known")
    await refused(
        publish(eighty, network="ext", port="a", name="p"), Taken, "a published port 'p' in project"
    )
    for number in ("0", "65536", "80:0", "80:70000"):
        request = publish(parse_number(number), network="ext", port="a")
        await refused(request, Invalid, "is out of range: choose 1 to 65535")
    for number in (32768, 60999):
        await intent.published.unpublish((await publish(PortNumber(number), network="ext", port="a")).id)
    await publish(PortNumber(61000), network="ext", port="a")
    for_the_host = publish(PortNumber(80, listen=("127.0.0.1",)), network="ext", port="a")
    await refused(for_the_host, Invalid, "at 127.0.0.1, because its network has an uplink with a pool")
    inside = ["10.0.0.3"]
    await refused(publish(eighty, network="ext", port="a", inside=inside), IntentError, "no address 10.0.0.3")
    await intent.secondary_addresses.add("a", address="10.0.0.77")
    inside = ["10.0.0.2", "10.0.0.77"]
    await refused(publish(eighty, network="ext", port="a", inside=inside), Invalid, "are of one family")
    await refused(publish(eighty, network="ext", service="s", inside=inside), Invalid, "leave out --inside")
    await refused(intent.published.unpublish("9/tcp"), NotFound, "there is no published port '9/tcp'")
    await refused(intent.networks.delete("ext", cascade=True), InUse, "router")
    await intent.gateways.unset("edge")
    await refused(
        intent.networks.delete("ext", cascade=True), InUse, "has 2 published ports (61000/tcp, 81/tcp)"
    )


async def test_it_leads_to_the_addresses_that_have_a_way_out(intent: Intent, refused) -> None:
    await routed_out(intent)
    await intent.secondary_addresses.add("a", address="10.0.0.77")
    publish = intent.published.publish
    chosen = await publish(parse_number("80"), network="ext", port="a", inside=["10.0.0.77"])
    assert chosen.inside == ("10.0.0.77",)
    await intent.interfaces.remove("edge", "web6")
    assert (await publish(parse_number("81"), network="ext", port="a")).inside == ("10.0.0.2",)
    await refused(
        publish(parse_number("82"), network="ext", port="a", inside=["fd00::2"]),
        IntentError,
        "no router connects address fd00::2 of port 'a' to network 'ext'",
    )
    await intent.gateways.unset("edge")
    await refused(
        publish(parse_number("82"), network="ext", port="a"),
        IntentError,
        "no router connects address 10.0.0.2 of port 'a' to network 'ext': "
        "'plait router set-gateway edge ext' connects 'edge' to it",
    )
    await intent.networks.create("empty")
    await intent.ports.create(PortSpec(network="empty", name="bare"))
    await refused(
        publish(parse_number("82"), network="ext", port="bare"), IntentError, "port 'bare' has no address"
    )


async def test_a_service_is_published_by_one_of_its_ports(
    intent: Intent, store: MemoryStore, refused
) -> None:
    await routed_out(intent)
    ports = (ServicePort(Protocol.TCP, 443, 8443), ServicePort(Protocol.UDP, 53, 53))
    service = await intent.services.create(ServiceSpec(name="s", network="web", ports=ports))
    publish = intent.published.publish
    made = await publish(parse_number("443"), network="ext", service="s")
    assert (made.service, made.port, made.target_port) == (service.id, None, 443)
    other = await publish(parse_number("8443:443"), network="ext", service="s", name="other")
    assert (other.number, other.target_port) == (8443, 443)
    await refused(
        publish(parse_number("53"), network="ext", service="s"),
        NotFound,
        "service 's' has no port 53/tcp, but 443/tcp, 53/udp: publish one that it has, like 53:NUMBER/tcp",
    )
    await refused(intent.services.delete("s"), InUse, "service 's' is reached by 2 published ports")
    await intent.gateways.unset("edge")
    await refused(
        publish(parse_number("53/udp"), network="ext", service="s"), IntentError, "of service 's' to network"
    )
    await intent.services.delete("s", cascade=True)
    assert (await store.snapshot(keys.PUBLICATIONS)).items == {}


async def test_another_projects_port_is_not_published(intent: Intent, store: MemoryStore, refused) -> None:
    await routed_out(intent)
    other = Intent(store, project="other")
    await refused(
        other.published.publish(parse_number("80"), network="default/ext", port="a"),
        NotFound,
        "there is no port 'a' in project 'other'",
    )
    await intent.published.publish(parse_number("80"), network="ext", port="a", name="p")
    await refused(
        other.published.unpublish("80/tcp"), NotFound, "no published port '80/tcp' in project 'other'"
    )


async def test_an_address_that_is_published_stays_the_ports(intent: Intent, refused) -> None:
    await routed_out(intent)
    await intent.published.publish(parse_number("80"), network="ext", port="a", name="p")
    await refused(
        intent.ports.set("a", addresses=("10.0.0.2",)),
        InUse,
        "port 'a' would lose addresses of 1 published port (80/tcp): run 'plait unpublish p' first",
    )
    await intent.ports.set("a", addresses=("10.0.0.2", "fd00::2", "10.0.0.9"))


async def test_hundreds_of_numbers_are_published_in_a_few_commits_or_not_at_all(
    intent: Intent, store: MemoryStore
) -> None:
    await routed_out(intent)
    await intent.hosts.create("h1")
    wanted = [PortNumber(number, protocol=Protocol.UDP) for number in range(10_000, 10_600)]
    before = (await store.snapshot("")).revision
    made = await intent.published.publish_all(wanted, network="ext", port="a", host="h1")
    assert {each.number for each in made} == {each.number for each in wanted}
    assert (await store.snapshot("")).revision - before <= len(wanted) // 10
    with pytest.raises(Taken, match="port 10599/udp of network 'ext' is published at host 'h1' already"):
        await intent.published.publish_all(
            [PortNumber(each, protocol=Protocol.UDP) for each in range(10_599, 10_700)],
            network="ext",
            port="b",
            host="h1",
        )
    assert len(await intent.published.list()) == len(wanted), "nothing is left of the second request"
    await intent.published.unpublish_all([each.id for each in made])
    assert await intent.published.list() == []
    assert await audit(store) == []
