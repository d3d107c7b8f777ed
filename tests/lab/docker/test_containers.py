"""Real containers of real engines on three hosts, joined by networks of Plait's."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from tests.lab.docker.conftest import Engines, MakeNetwork, create_network
from tests.lab.docker.containers import SERVE, logs, page, problems, says, start
from tests.lab.docker.outage import needs_store
from tests.lab.outside.ways import exit_of
from tests.support.flowwatch import FlowWatch
from tests.support.meeting import unmet

from plait.intent import Intent, NotFound
from plait.lab.engine import Engine
from plait.lab.errors import CommandError
from plait.lab.host import LabHost, plait_command
from plait.lab.image import IMAGE, PAGE
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until
from plait.model.entities import Network
from plait.model.security.policy import CLOSED, Direction, Protocol
from plait.store import keys


def test_containers_find_and_reach_each_other_across_hosts(
    lab: Lab, engines: Engines, network: MakeNetwork
) -> None:
    web = network()
    one = start(engines["h1"], web, "one", "--network-alias", "first")
    start(engines["h2"], web, "two")
    for name in ("two", "one", "first"):
        look_up = ("exec", "two", "nslookup", name)
        wait_until(lambda look_up=look_up: says(engines["h2"], *look_up), f"{name} has a name")
    assert one in engines["h2"].docker("exec", "two", "nslookup", "first")
    # An address has one name: the container's own.
    _, _, called = engines["h2"].docker("exec", "two", "nslookup", one).partition("name = ")
    assert called.startswith("one.")
    assert "3 packets received" in engines["h2"].docker("exec", "two", "ping", "-c", "3", "-i", "0.1", "one")
    assert "mtu 1370" in engines["h2"].docker("exec", "two", "ip", "link", "show", "eth0")
    names = {port.name for port in lab.frontend.run(lambda intent: intent.ports.list(network=web))}
    assert names == {"one", "two"}


@pytest.mark.slow
def test_containers_started_at_once_all_reach_each_other(
    lab: Lab, engines: Engines, network: MakeNetwork
) -> None:
    web = network()
    with ThreadPoolExecutor(9) as pool:
        names = {f"c{number}": engine for number, engine in enumerate([*engines.values()] * 3)}
        addresses = dict(zip(names, pool.map(lambda name: start(names[name], web, name), names), strict=True))
    namespaces = {name: at for engine in engines.values() for name, at in engine.namespaces().items()}
    assert unmet({addresses[name]: at for name, at in namespaces.items()}) == []


@pytest.mark.slow
@needs_store("an address that the host does not hold")
def test_addresses_and_macs_are_as_asked_for(engines: Engines, network: MakeNetwork) -> None:
    both = network("--ipv6", "--subnet", "10.7.0.0/24", "--subnet", "fd00:7::/64")
    asked = ("--ip", "10.7.0.77", "--ip6", "fd00:7::77", "--mac-address", "02:00:00:00:00:77")
    assert start(engines["h1"], both, "asked", *asked) == "10.7.0.77"
    shown = engines["h1"].docker("exec", "asked", "ip", "addr", "show", "eth0")
    assert all(each in shown for each in ("10.7.0.77/24", "fd00:7::77/64", "02:00:00:00:00:77"))
    start(engines["h2"], both, "other")
    for target in ("10.7.0.77", "fd00:7::77"):
        assert "1 packets received" in engines["h2"].docker("exec", "other", "ping", "-c", "1", target)


@pytest.mark.slow
@needs_store("an address that the host does not hold")
def test_a_refused_ipv6_address_leaves_the_ipv4_one_free(engines: Engines, network: MakeNetwork) -> None:
    both, h1 = network("--ipv6", "--subnet", "10.7.1.0/24", "--subnet", "fd00:7:1::/64"), engines["h1"]
    start(h1, both, "owner", "--ip6", "fd00:7:1::77")
    with pytest.raises(CommandError, match="fd00:7:1::77 is taken"):
        h1.docker("run", "--rm", "--network", both, "--ip", "10.7.1.9", "--ip6", "fd00:7:1::77", IMAGE)
    assert start(h1, both, "corrected", "--ip", "10.7.1.9", "--ip6", "fd00:7:1::78") == "10.7.1.9"


@pytest.mark.slow
@needs_store("an address that the host does not hold")
def test_docker_refuses_impossible_options_with_the_reason(
    lab: Lab, engines: Engines, network: MakeNetwork
) -> None:
    small = network("--subnet", "10.8.0.0/29")
    h1, h2 = engines["h1"], engines["h2"]
    start(h1, small, "first", "--ip", "10.8.0.2", "--mac-address", "02:00:00:00:00:01")
    run = ("run", "--rm", "--network", small)
    create = ("network", "create", "--driver", "plait", "--ipam-driver", "plait")

    def refused(engine: Engine, *command: str) -> str:
        with pytest.raises(CommandError) as raised:
            engine.docker(*command)
        return str(raised.value)

    assert "address 10.8.0.2 is taken by port" in refused(h2, *run, "--ip", "10.8.0.2", IMAGE)
    assert "MAC 02:00:00:00:00:01 is taken by port" in refused(
        h2, *run, "--mac-address", "02:00:00:00:00:01", IMAGE
    )
    assert "is another container's" in refused(h1, *run, "--mac-address", "02:00:00:00:00:01", IMAGE)
    assert "address 10.8.0.7 is the network or broadcast address" in refused(
        h2, *run, "--ip", "10.8.0.7", IMAGE
    )
    assert "unknown network option 'plait.vnni': did you mean plait.vni?" in refused(
        h1, *create, "--opt", "plait.vnni=7", "other"
    )
    assert f"network '{small}' has the subnet 10.8.0.0/29, not 10.9.0.0/24" in refused(
        h1, *create, "--opt", f"plait.network={small}", "--subnet", "10.9.0.0/24", "other"
    )
    for number in range(3, 7):
        start(h2, small, f"another{number}")
    assert "subnet 10.8.0.0/29 is full: 5 of 5 addresses in use" in refused(h1, *run, IMAGE)
    lab.host("h1").run(plait_command(), "host-uplink", "disable", small)
    lab.frontend.run(lambda intent: intent.networks.delete(small, cascade=True))
    assert "stands for no network of Plait's: 'docker network rm' it" in refused(h1, *run, IMAGE)


@pytest.mark.slow
def test_docker_gets_a_prefix_that_the_host_does_not_reach_or_the_reason(
    lab: Lab, engines: Engines, network: MakeNetwork
) -> None:
    """Docker would repeat its question for ever, also after its client has gone."""
    web = network("--subnet", "10.7.0.0/24", hosts=("h2",))
    create = ("network", "create", "--driver", "plait", "--ipam-driver", "plait")
    ranges = ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16")
    with routes(lab.host("h1"), *ranges[:1]):
        engines["h1"].docker(*create, "one")
        shown = engines["h1"].docker(
            "network", "inspect", "one", "--format", "{{(index .IPAM.Config 0).Subnet}}"
        )
        assert shown.startswith("172.")
        with pytest.raises(CommandError, match=r"use '--subnet 10\.7\.0\.0/24' if the network is to have it"):
            engines["h1"].docker(*create, "--ipam-opt", f"plait.network={web}", "two")
        engines["h1"].docker(*create, "--opt", f"plait.network={web}", "--subnet", "10.7.0.0/24", "two")
    with routes(lab.host("h1"), *ranges), pytest.raises(CommandError, match="choose one with --subnet"):
        engines["h1"].docker(*create, "three")


@contextmanager
def routes(host: LabHost, *prefixes: str) -> Iterator[None]:
    """Have a host reach these on its link, after all that it reaches already."""
    for prefix in prefixes:
        host.run("ip", "route", "add", prefix, "dev", "lo", "scope", "link", "metric", "5000")
    try:
        yield
    finally:
        for prefix in prefixes:
            host.run("ip", "route", "del", prefix, "dev", "lo", "scope", "link", "metric", "5000")


@pytest.mark.slow
def test_a_running_container_joins_and_leaves_networks(engines: Engines, network: MakeNetwork) -> None:
    one, other = network(), network("--internal")
    h1, h2 = engines["h1"], engines["h2"]
    start(h1, one, "mover")
    far = start(h2, other, "far")
    h1.docker("network", "connect", other, "mover")
    # It asks by way of the first one.
    wait_until(lambda: says(h1, "exec", "mover", "ping", "-c", "1", "far"), "the other one's names are found")
    h1.docker("network", "disconnect", one, "mover")
    assert "1 packets received" in h1.docker("exec", "mover", "ping", "-c", "1", far)
    outwards = ("sh", "-c", "ping -c 1 -W 1 198.51.100.10 2>&1; echo")
    assert "Network is unreachable" in h1.docker("exec", "mover", *outwards)
    asked = h1.docker("exec", "mover", "sh", "-c", "nslookup secret.example; true")
    assert "SERVFAIL" in asked
    h1.docker("network", "disconnect", other, "mover")
    assert ": eth" not in h1.docker("exec", "mover", "ip", "link")


def test_published_ports_see_the_client_s_address(
    lab: Lab, engines: Engines, network: MakeNetwork, internet: Network
) -> None:
    web = network("--opt", f"plait.external={internet.name}")
    start(engines["h2"], web, "server", "--publish", "8080:80", command=(*SERVE, "80"))
    host = wait_until(lambda: exit_of(lab, "h2", internet), "h2 is outside").address(4)
    wait_until(lambda: page(lab.outside.far, f"{host}:8080"), "the port leads to the server")
    assert f"[::ffff:{FAR_V4}]" in logs(engines["h2"], "server")
    with pytest.raises(CommandError, match=r"failed to create endpoint.* published at this host already"):
        start(engines["h2"], web, "second", "--publish", "8080:80")
    engines["h2"].docker("rm", "--force", "server")
    engines["h2"].docker("start", "second")
    assert "eth0" in engines["h2"].docker("exec", "second", "ip", "link"), (
        "the refusal has cost it no network"
    )


@pytest.mark.slow
def test_hundreds_of_published_ports_keep_no_container_from_starting(
    lab: Lab, engines: Engines, network: MakeNetwork, internet: Network
) -> None:
    web = network("--opt", f"plait.external={internet.name}")
    before = lab.frontend.run(lambda intent: intent.store.snapshot(keys.PUBLICATIONS)).revision
    watch = FlowWatch.start(lab.host("h1"))
    start(engines["h1"], web, "media", "--publish", "10000-10599:10000-10599/udp")
    wait_until(lambda: len(lab.frontend.run(lambda intent: intent.published.list())) >= 600, "all are stored")
    after = lab.frontend.run(lambda intent: intent.store.snapshot(keys.PUBLICATIONS))
    assert len(after.items) == 600
    assert after.revision - before < 60, "commits"
    wait_until(lambda: not lab.differences(), "all flows are there")
    assert 2 * 600 < len(watch.stop()) < 6 * 600 + 100, "flow-mods: each flow is written once"


@needs_store("a new service")
def test_labels_make_a_service_with_a_name_and_a_published_port(
    lab: Lab, engines: Engines, network: MakeNetwork, internet: Network
) -> None:
    web = network("--opt", f"plait.external={internet.name}")
    asked = {"service": "shop:80:8080", "health": "http:/", "publish": "8081:80"}
    labels = [f"--label=plait.{label}={value}" for label, value in asked.items()]
    for host in ("h1", "h2"):
        start(engines[host], web, f"shop-{host}", *labels, command=(*SERVE, "8080"))
    start(engines["h3"], web, "client")
    ask = ("exec", "client", "wget", "-q", "-O", "-", "http://shop/")
    wait_until(lambda: says(engines["h3"], *ask) == PAGE.decode(), "the service answers by its name")
    wait_until(lambda: _backends(lab, "shop") == 2, "both are behind it")
    host = wait_until(lambda: exit_of(lab, "h3", internet), "h3 is outside").address(4)
    wait_until(lambda: page(lab.outside.far, f"{host}:8081"), "the service is there outside, at any host")
    engines["h1"].docker("rm", "--force", "shop-h1")
    assert _backends(lab, "shop") == 1
    assert says(engines["h3"], *ask) == PAGE.decode()


@pytest.fixture
def other_group(lab: Lab, engines: Engines):
    """Without the store, only a project that has some group can close a container."""
    lab.frontend.run(lambda intent: intent.groups.create("other"))
    yield
    lab.frontend.run(lambda intent: intent.groups.delete("other"))


@pytest.mark.slow
@pytest.mark.parametrize("store", ["outage"], indirect=True)
def test_the_first_group_of_a_project_needs_the_store(
    lab: Lab, engines: Engines, network: MakeNetwork
) -> None:
    with suppress(NotFound):
        lab.frontend.run(lambda intent: intent.groups.delete(CLOSED))
    web, h1 = network(), engines["h1"]
    with pytest.raises(CommandError, match=r"first security group needs the store.*Plait starts it when"):
        start(h1, web, "server", "--restart=always", "--label=plait.groups=first")
    lab.frontend.run(lambda intent: intent.groups.create("first"))
    wait_until(lambda: says(h1, "exec", "server", "hostname"), "Plait has started it", timeout_s=60)
    h1.docker("rm", "--force", "server")
    lab.frontend.run(lambda intent: intent.groups.delete("first"))


@pytest.mark.usefixtures("other_group")
@pytest.mark.parametrize("label", [pytest.param("plait.group", marks=pytest.mark.slow), "plait.groups"])
def test_a_container_is_closed_until_its_groups_can_filter_it(
    lab: Lab, engines: Engines, network: MakeNetwork, label: str
) -> None:
    web, h1, h2 = network(), engines["h1"], engines["h2"]
    server = start(h1, web, "server", f"--label={label}=pinged")
    start(h2, web, "client")

    def answers(ping: str) -> bool:
        return "1 packets received" in says(h2, "exec", "client", "ping", "-c", "1", "-W", "1", ping)

    wait_until(lambda: "no group 'pinged'" in problems(lab, "h1"), "the host's status says why")
    assert not answers(server)
    shown = lab.host("h1").run(plait_command(), "port", "show", "server")
    assert "closed, because its container's labels" in shown

    async def make(intent: Intent) -> None:
        await intent.groups.create("pinged")
        await intent.rules.add("pinged", Direction.INGRESS, protocol=Protocol.ICMP)

    lab.frontend.run(make)
    wait_until(lambda: answers(server), "it is open as soon as the group is there")
    wait_until(lambda: problems(lab, "h1") == "ok", "the host's status follows")
    h1.docker("rm", "--force", "server")
    lab.frontend.run(lambda intent: intent.groups.delete("pinged"))


@pytest.mark.usefixtures("other_group")
def test_a_misspelt_filter_closes_a_container_and_is_refused_as_an_option(
    lab: Lab, engines: Engines, network: MakeNetwork
) -> None:
    web, h1 = network(), engines["h1"]
    labelled = network("--label=plait.groups=servers", hosts=("h1",))
    for at, label, reason in (
        (web, "plait.grup=servers", "did you mean plait.group"),
        (web, "plait.groups=", "label plait.groups is empty"),
        (labelled, "other=label", "Docker keeps label 'plait.groups' of its network to itself"),
    ):
        start(h1, at, "typo", f"--label={label}")
        wait_until(lambda reason=reason: reason in problems(lab, "h1"), f"the host's status says {reason}")
        h1.docker("rm", "--force", "typo")
        wait_until(lambda: problems(lab, "h1") == "ok", "it is forgotten with the container")
    for option, reason in {"groups": "no group 'nobody'", "grup": "did you mean plait.group"}.items():
        asked = f"name={web},driver-opt=plait.{option}=nobody"
        with pytest.raises(CommandError, match=reason):
            h1.docker("run", "--rm", "--network", asked, IMAGE)


@pytest.mark.slow
@pytest.mark.parametrize("leads_out_first", [True, False], ids=["by the first name", "by the last name"])
def test_ports_are_published_by_the_network_that_leads_out_whatever_it_is_called(
    lab: Lab, engines: Engines, network: MakeNetwork, internet: Network, leads_out_first: bool
) -> None:
    out, h1 = ("--opt", f"plait.external={internet.name}"), engines["h1"]
    front, back = f"{'a' if leads_out_first else 'z'}-front", "m-back"
    create_network(front, *out, h1)
    create_network(back, h1)
    h1.host.run(plait_command(), "host-uplink", "disable", back)
    with pytest.raises(CommandError, match="no router gives network 'm-back' egress"):
        h1.docker("run", "--rm", "--network", back, "--publish", "8080:80", IMAGE)
    asked = ("--publish", "8080:80", "--label=plait.publish=8081:80", "--stop-signal=KILL")
    h1.docker("create", "--name", "server", "--network", back, *asked, IMAGE, *SERVE, "80")
    h1.docker("network", "connect", front, "server")
    h1.docker("start", "server")
    host = wait_until(lambda: exit_of(lab, "h1", internet), "h1 is outside").address(4)
    for number in (8080, 8081):
        wait_until(lambda number=number: page(lab.outside.far, f"{host}:{number}"), "the port leads to it")
    h1.docker("network", "disconnect", back, "server")
    for number in (8080, 8081):
        wait_until(
            lambda number=number: page(lab.outside.far, f"{host}:{number}"), "it does without the other"
        )
    assert problems(lab, "h1") == "ok"


def test_compose_brings_up_a_project(tmp_path: Path, engines: Engines) -> None:
    (tmp_path / "docker-compose.yml").write_text(_COMPOSE)
    project = ("--project-name", "shop", "--project-directory", str(tmp_path))
    file = ("--file", str(tmp_path / "docker-compose.yml"))
    h1, h2 = engines["h1"], engines["h2"]
    h1.compose(*project, *file, "up", "--detach")
    h2.docker(
        "network", "create", "-d", "plait", "--ipam-driver", "plait", "-o", "plait.network=back", "back"
    )
    start(h2, "back", "other")
    ask = ("exec", "other", "wget", "-q", "-O", "-", "http://data:8080/")
    wait_until(lambda: says(h2, *ask) == PAGE.decode(), "another host finds the project's server")
    assert "1 packets received" in h1.docker("exec", "shop-front-1", "ping", "-c", "1", "data")
    h1.compose(*project, *file, "down", "--timeout", "0")


_COMPOSE = """
services:
  front:
    image: lab
    command: sleep 600
    networks: [front, back]
  data:
    image: lab
    command: httpd -f -h / -p 8080
    networks: [back]
networks:
  front:
    driver: plait
    ipam: {driver: plait}
  back:
    driver: plait
    driver_opts: {plait.network: back}
    ipam: {driver: plait, config: [{subnet: 10.11.0.0/24}]}
"""


def _backends(lab: Lab, service: str) -> int:
    return len(lab.frontend.run(lambda intent: intent.services.state(service)).backends)
