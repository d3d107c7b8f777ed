"""Names of other hosts' containers: beside a container's own DNS server, by IPv6, on a physical network."""

import re

import pytest
from tests.lab.docker.conftest import Engines, MakeNetwork, create_network
from tests.lab.docker.containers import address, says, start
from tests.lab.docker.dns_server import OWN_ANSWER, OWN_NAMES, dns_server

from plait.docker.containers.dns_servers import COMPONENT
from plait.lab.engine import Engine
from plait.lab.image import IMAGE
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.entities import Network
from plait.model.networks.host_address import LINK_LOCAL_V4


def found(engine: Engine, container: str, name: str, type: str = "A") -> set[str]:
    """Return the addresses of a name, as a container gets them from Docker's resolver."""
    return answers(says(engine, "exec", container, "nslookup", f"-type={type}", name))


def answers(output: str) -> set[str]:
    return set(re.findall(r"Name:.*\nAddress: (\S+)", output))


def problems(lab: Lab, host: str) -> str:
    return str(lab.host(host).ask("status")["components"].get(COMPONENT, "ok"))


def test_a_container_finds_other_hosts_names_and_those_of_its_own_server(
    engines: Engines, network: MakeNetwork
) -> None:
    web, h1, h2 = network(hosts=("h1", "h2")), engines["h1"], engines["h2"]
    server = start(h2, web, "unbound")
    servers = ("--dns", LINK_LOCAL_V4, "--dns", server)
    with dns_server(h2.namespaces()["unbound"]) as clients:
        client = start(h1, web, "postfix", *servers)
        wait_until(lambda: found(h1, "postfix", "unbound") == {server}, "the other host's name is found")
        assert clients == set()
        for name in OWN_NAMES:
            assert found(h1, "postfix", name) == {OWN_ANSWER}
        assert clients == {client}
        # Plait's resolver would ask the host's servers, until it knows of this one.
        first = h1.docker("run", "--rm", "--network", web, *servers, IMAGE, "nslookup", "-type=A", "printer.")
        assert answers(first) == {OWN_ANSWER}


def test_a_proxy_s_two_hundred_aliases_resolve_on_another_host(
    engines: Engines, network: MakeNetwork
) -> None:
    web, h1, h2 = network(hosts=("h1", "h2")), engines["h1"], engines["h2"]
    names = [*(f"site{number}.example.com" for number in range(199)), "ends_"]
    proxy = start(h2, web, "proxy", *(f"--network-alias={name}" for name in names))
    start(h1, web, "client")
    wait_until(lambda: found(h1, "client", names[-1]) == {proxy}, "the last alias is found")
    lookups = says(h1, "exec", "client", "sh", "-c", "; ".join(f"nslookup -type=A {name}" for name in names))
    assert lookups.count(f"Address: {proxy}\n") + lookups.endswith(proxy) == len(names)


@pytest.mark.slow
def test_a_container_that_asks_only_its_own_server_finds_other_hosts_names_too(
    engines: Engines, network: MakeNetwork
) -> None:
    web, h1, h2 = network(hosts=("h1", "h2")), engines["h1"], engines["h2"]
    server = start(h2, web, "unbound")
    with dns_server(h2.namespaces()["unbound"]) as clients:
        client = start(h1, web, "postfix", "--dns", server)
        wait_until(lambda: found(h1, "postfix", "unbound") == {server}, "the other host's name is found")
        for name in OWN_NAMES:
            assert found(h1, "postfix", name) == {OWN_ANSWER}
        assert found(h1, "postfix", "nobody") == set()
        assert clients == {client}
        lookup = ("nslookup", "-type=A", "unbound.")
        assert answers(h1.docker("run", "--rm", "--network", web, "--dns", server, IMAGE, *lookup)) == {
            server
        }


@pytest.mark.slow
@pytest.mark.parametrize("store", ["store"])
def test_a_container_whose_server_is_a_service_finds_other_hosts_names(
    engines: Engines, network: MakeNetwork
) -> None:
    web, h1, h2 = network(hosts=("h1", "h2")), engines["h1"], engines["h2"]
    server = start(h2, web, "unbound", "--label=plait.service=names:53/udp")
    start(h1, web, "plain")
    wait_until(lambda: found(h1, "plain", "names"), "the service exists")
    with dns_server(h2.namespaces()["unbound"]):
        for name, at in (("by-service", *found(h1, "plain", "names")), ("by-backend", server)):
            start(h1, web, name, "--dns", at)
            wait_until(lambda name=name: found(h1, name, OWN_NAMES[0]) == {OWN_ANSWER}, "the server answers")
            assert found(h1, name, "unbound") == {server}
            assert OWN_ANSWER in says(h1, "exec", "plain", "nslookup", "-type=A", OWN_NAMES[0], at)


@pytest.mark.slow
def test_containers_with_ndots_or_a_server_on_loopback_find_other_hosts_names(
    lab: Lab, engines: Engines, network: MakeNetwork
) -> None:
    web, h1, h2 = network(hosts=("h1", "h2")), engines["h1"], engines["h2"]
    far = start(h2, web, "far")
    for name, option in (("pihole", "--dns=127.0.0.1"), ("dotted", "--dns-option=ndots:2")):
        start(h1, web, name, option)
        wait_until(lambda name=name: far in says(h1, "exec", name, "ping", "-c", "1", "far"), "it is found")
    assert problems(lab, "h1") == "ok"


@pytest.mark.slow
def test_names_of_other_hosts_are_found_on_a_physical_network(engines: Engines, internet: Network) -> None:
    h1, h2 = engines["h1"], engines["h2"]
    for engine in (h1, h2):
        create_network(internet.name, engine)
    far = start(h2, internet.name, "far")
    start(h1, internet.name, "near")
    wait_until(lambda: found(h1, "near", "far") == {far}, "the name is found")


def test_names_of_other_hosts_are_found_in_a_network_of_ipv6_alone(
    engines: Engines, network: MakeNetwork
) -> None:
    h1, h2 = engines["h1"], engines["h2"]
    if int(h1.ask("GET", "/version")["Version"].partition(".")[0]) < 28:
        pytest.skip("networks without IPv4 need Docker 28: 'make engines' fetches one")
    six = network("--ipv6", "--ipv4=false", hosts=("h1", "h2"))
    start(h2, six, "far")
    start(h1, six, "near")
    far = address(h2, "far", six, "GlobalIPv6Address")
    wait_until(lambda: found(h1, "near", "far", "AAAA") == {far}, "the name is found")


@pytest.mark.slow
def test_an_alias_has_the_addresses_of_all_hosts(engines: Engines, network: MakeNetwork) -> None:
    web, h1, h2 = network(), engines["h1"], engines["h2"]
    here = start(h1, web, "es1", "--network-alias", "es")
    everywhere = {here, *(start(h2, web, name, "--network-alias", "es") for name in ("es2", "es3"))}
    start(engines["h3"], web, "client")
    for engine, container in ((h1, "es1"), (h2, "es2")):
        for name in ("es.plait.internal", f"es.{web}.plait.internal"):
            wait_until(lambda at=(engine, container, name): found(*at) == everywhere, f"{name} has all")
    wait_until(lambda: found(engines["h3"], "client", "es") == everywhere, "a host without one has all")
    assert found(h1, "es1", "es") == everywhere
