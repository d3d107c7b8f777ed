"""`plait why` by the host uplink: the host's reports, its firewall, and its loopback."""

import errno
import shlex
from pathlib import Path

import pytest

from plait.agent.faults import Faults
from plait.agent.host_uplink import ports
from plait.model.codec import encode
from plait.model.entities import FixedAddress, LiveHost
from plait.model.health.fault_kinds import FIREWALL_DROPS_EGRESS, PORT_BLOCKED
from plait.model.health.faults import Fault
from plait.model.messages import Message
from plait.model.routing.external import HostSnatAddresses
from plait.model.routing.host_uplink import ABILITY, Listener
from plait.model.security.policy import Protocol
from plait.net.firewall import closures
from plait.net.firewall.listing import NFT, Chain, Table
from plait.store import keys
from plait.store.api import Put
from plait.store.kinds import records_of

from .living import say_up
from .made_once import made_once
from .test_why_services_and_outside import CLIENT, fails, may_pass, passes

HOST = "192.0.2.12"


@pytest.fixture
@made_once
def server(plait):
    """Port web on h2 has the host uplink. Its port 80 is published at 8080, and at 8081 of loopback."""
    plait.ok("host", "create", "h2")
    live = LiveHost(name="h2", vtep=HOST, abilities=(ABILITY,), addresses=(HOST,))
    plait.put(Put(keys.host("h2"), encode(live)))
    plait.ok("network", "create", "front", "--subnet", "10.0.0.0/24")
    plait("host-uplink", "enable", "front")
    plait.ok("port", "create", "web", "--network", "front", "--host", "h2")
    say_up(plait, "web")
    uplink = plait.ok("network", "show", "host", "--project", "plait", "-o", "json").json["id"]
    addresses = (FixedAddress("link", "198.19.64.2"),)
    link = HostSnatAddresses(host="h2", network=uplink, mac="02:00:00:00:0e:02", addresses=addresses)
    plait.put(*(Put(key, value) for key, value in records_of(link).items()))
    plait.ok("publish", "web", "8080:80")
    plait.ok("publish", "web", "8081:80", "--host", "h2", "--listen", "127.0.0.1")
    return plait


def report(plait, *firewall: Fault, state: str = "ok") -> None:
    faults = Faults("h2")
    faults.set("firewall", *firewall)
    faults.set_state("host uplink", state)
    plait.put(Put(keys.health("h2"), encode(faults.health())))


def refusal(tmp_path: Path, protocol: Protocol, address: str, number: int, *served: str) -> Message:
    held, listener = ports.HeldPorts(tmp_path / "socket", tmp_path, {}), Listener(protocol, address, number)
    others = [listener._replace(address=other) for other in served]
    return Message(*ports._refusal(listener, *held._bind_reason(listener, errno.EADDRINUSE), served=others))


def closing(protocol: Protocol, numbers: range) -> list[Fault]:
    chain = Chain("forward", hook="forward", default_drop="policy drop;")
    published = [closures.Published(Listener(protocol, "0.0.0.0", at), "10.0.0.2", at) for at in numbers]
    (fault,) = closures.of_ports([Table(NFT, "inet filter", (4, 6), {"forward": chain})], published)
    return [fault]


@pytest.mark.parametrize("served", [(), ("::",)])
@pytest.mark.parametrize("address", ["0.0.0.0", HOST])
def test_a_published_port_does_not_pass_while_a_program_of_the_host_has_it(server, tmp_path, address, served):
    others = [
        refusal(tmp_path, Protocol.TCP, "::", 8080, "0.0.0.0"),
        refusal(tmp_path, Protocol.UDP, "0.0.0.0", 8080),
        refusal(tmp_path, Protocol.TCP, "127.0.0.1", 8080),
        refusal(tmp_path, Protocol.TCP, "0.0.0.0", 18080),
        Message(*ports._refusal(Listener(Protocol.TCP, "0.0.0.0", 8080), "a container uses it", "choose")),
    ]
    report(server, state=Message.joined(others))
    passes(server, "internet", f"{HOST}:8080")
    own = refusal(tmp_path, Protocol.TCP, address, 8080, *served)
    report(server, state=Message.joined([*others, own]))
    for source in ("internet", "web"):
        assert server("why", source, f"{HOST}:8080", "-o", "json").json["reason"] == f"on host 'h2', {own}"


@pytest.mark.parametrize("numbers", [range(8080, 8081), range(8079, 8083)])
def test_a_published_port_may_pass_while_the_hosts_firewall_closes_it(server, numbers) -> None:
    report(server, *closing(Protocol.UDP, numbers), *closing(Protocol.TCP, range(8000, 8080)))
    assert "note: the firewall of host 'h2'" in passes(server, "internet", f"{HOST}:8080")[1]
    report(server, *(faults := closing(Protocol.TCP, numbers)))
    (condition,) = may_pass(server, "internet", f"{HOST}:8080")[0]["conditions"]
    assert condition.endswith(faults[0].text)


def test_a_port_that_docker_user_blocks_passes_only_from_its_host(server) -> None:
    report(server, notice := PORT_BLOCKED(port="8080/tcp", version=4, rule="-j DROP", to_open="iptables"))
    assert server("why", "internet", f"{HOST}:8080", "-o", "json").json["reason"].endswith(notice.text)
    assert server("why", "--from-outside", HOST, HOST, "--port", "8080", "-o", "json").json["reason"] is None


def test_egress_may_pass_while_the_hosts_firewall_drops_it(server) -> None:
    fault = FIREWALL_DROPS_EGRESS(rule="drop", tool="nft", table="inet filter", command_or_advice="open it")
    report(server, fault)
    assert fault.text in may_pass(server, "web", f"{CLIENT}:443")[1]
    passes(server, "web", f"{HOST}:22")


@pytest.mark.parametrize(("target", "is_noted"), [("172.18.0.2", True), ("9.9.9.9", False), (HOST, False)])
def test_a_private_target_gets_a_note_on_dockers_bridges(server, target, is_noted) -> None:
    assert ("one of Docker's bridges" in passes(server, "web", f"{target}:80")[1]) == is_noted


def test_a_port_that_is_published_only_on_loopback_is_named(server) -> None:
    answer, _ = fails(server, "internet", "web:8081")
    assert answer["reason"].startswith("port 8081/tcp at 127.0.0.1 is published only on loopback")
    passes(server, "internet", "web:80")
    assert "loopback" not in fails(server, "internet", "web:8082")[1]


def test_the_remedy_for_the_internet_admits_every_client(server) -> None:
    server.ok("group", "create", "office", "--isolated")
    server("group", "member", "add", "office", "web")
    assert f"--cidr {CLIENT}'" in fails(server, "--from-outside", CLIENT, "web:8080")[0]["way_out"]
    assert f"--cidr {CLIENT}'" in fails(server, "internet", "web:8080", "--from-address", CLIENT)[1]
    command = fails(server, "internet", "web:8080")[0]["way_out"].split("'")[1]
    assert command.endswith("--cidr 0.0.0.0/0")
    server(*shlex.split(command)[1:])
    passes(server, "--from-outside", CLIENT, "web:8080")
