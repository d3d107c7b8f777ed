"""The one verdict of health, as `plait status`, the doctor, the API and the metrics show it."""

import asyncio
import json
from collections.abc import Sequence

import pytest
from msgspec.structs import replace
from tests.support import scenery

from plait.agent.faults import MAX_REPORTED, MAX_TEXT, Faults, first_faults
from plait.api.live import SharedVerdict
from plait.diagnose import status
from plait.features.metrics.cluster import cluster_samples
from plait.features.metrics.exposition import text
from plait.intent import Intent, PortSpec
from plait.intent.commit.transactions import born
from plait.model.codec import encode
from plait.model.entities import (
    FixedAddress,
    Health,
    Host,
    LiveHost,
    PortState,
    PortStatus,
    Problem,
    ProblemReport,
)
from plait.model.health import fault_kinds
from plait.model.routing.external import HostSnatAddresses
from plait.model.services import BackendHealth
from plait.store import keys
from plait.store.api import Delete, Put, Write
from plait.store.identity import HeldHost
from plait.store.kinds import records_of
from plait.store.memory import MemoryStore
from plait.store.open import open_store

from .living import port_of, say_up
from .made_once import made_once


def health(host: str, *problems: Problem) -> Put:
    return Put(keys.health(host), encode(Health(host=host, problems=problems)))


@pytest.fixture
@made_once
def world(plait):
    for number, host in enumerate(("h1", "h2"), 1):
        live = LiveHost(name=host, vtep=f"172.16.0.{number}", uplinks=("office",))
        plait.put(Put(keys.host(host), encode(live)), health(host))
    plait.ok("network", "create", "n", "--subnet", "10.0.0.0/24")
    for name in "ab":
        plait.ok("port", "create", name, "--network", "n", "--host", "h1")
        say_up(plait, name)
    plait.ok("service", "create", "shop", "--network", "n", "--port", "80", "--health", "tcp")
    plait.ok("backend", "add", "shop", "a", "b")
    plait.ok("status")
    return plait


def problems(plait) -> list[tuple[str, str, str]]:
    answer = plait("status", "-o", "json")
    assert (answer.code, answer.json["well"]) == ((3, False) if answer.json["problems"] else (0, True))
    return [(each["kind"], each["name"], each["severity"]) for each in answer.json["problems"]]


def kill(plait, backend: str) -> None:
    service, port = plait.ok("service", "show", "shop", "-o", "json").json["id"], port_of(plait, backend).id
    dead = BackendHealth(service=service, port=port, host="h1", is_alive=False, reason="refused")
    plait.put(Put(keys.backend_health(service, port), encode(dead)))


def in_store(plait, read):
    async def opened():
        store = open_store(plait.url)
        try:
            return await read(store)
        finally:
            await store.close()

    return asyncio.run(opened())


def publish(plait) -> Sequence[Write]:
    """Publish the service at port 8080; return the records of h1's address outside."""
    plait.ok("network", "create", "ext", "--external", "office", "--subnet", "203.0.113.0/24")
    plait.ok("router", "create", "edge")
    plait.ok("router", "interface", "add", "edge", "--network", "n")
    plait.ok("router", "set-gateway", "edge", "ext")
    plait.ok("publish", "--service", "shop", "8080:80", "--network", "ext")
    network = plait.ok("network", "show", "ext", "-o", "json").json["id"]
    (subnet,) = plait.ok("subnet", "list", "--network", "ext", "-o", "json").json
    addresses = (FixedAddress(subnet["id"], "203.0.113.9"),)
    way_out = HostSnatAddresses(host="h1", network=network, mac="02:00:00:00:00:01", addresses=addresses)
    return born(records_of(way_out))[1]


def test_dead_backends_show_in_status_doctor_api_and_metrics(world, tmp_path, monkeypatch) -> None:
    kill(world, "a")
    assert problems(world) == [("service", "shop", "warning")]
    kill(world, "b")
    line = "service shop: no living backend, 2 of 2 backends dead (a: refused)"
    assert line in world("status").out
    for name in ("STATE_DIR", "SOCKET", "OVS_RUNDIR"):
        monkeypatch.setenv(f"PLAIT_{name}", str(tmp_path / name))
    monkeypatch.setenv("PLAIT_UNDERLAY_ADDRESS", "192.0.2.1")
    (finding,) = world("doctor", "status", "-o", "json").json["findings"]
    assert (finding["problem"], finding["code"]) == (line, "service-dead")
    assert 'plait_cluster_problems{severity="error"} 1' in text(in_store(world, cluster_samples))
    of_api = in_store(world, lambda store: SharedVerdict(store).at(1, None))
    assert of_api.problems == world("status", "-o", "json").json["problems"]


def test_a_service_is_a_problem_when_no_backend_takes_connections(world) -> None:
    kill(world, "a")
    world.ok("backend", "drain", "shop", "a")
    assert problems(world) == []
    world.ok("backend", "drain", "shop", "b")
    assert "service shop: no living backend, all are draining" in world("status").out
    world.ok("backend", "remove", "shop", "a", "b")
    assert "service shop: no backend" in world("status").out


def test_a_port_that_is_down_is_a_problem_unless_it_is_disabled(world) -> None:
    world.ok("backend", "remove", "shop", "a")
    port = port_of(world, "a")
    down = PortStatus(port=port.id, host="h1", state=PortState.DOWN, reason="waiting")
    world.put(Put(keys.status("h1", port.id), encode(down)))
    assert "port a: down on h1: waiting" in world("status").out
    world.ok("port", "set", "a", "--disabled")
    assert problems(world) == []


def test_a_disabled_network_with_ports_is_a_notice_and_shows_in_its_list(world) -> None:
    network = port_of(world, "a").network
    assert "ENABLED" not in world.ok("network", "list").out
    world.ok("network", "set", network, "--disabled")
    down = PortStatus(port=port_of(world, "a").id, host="h1", state=PortState.DOWN, reason="disabled")
    world.put(Put(keys.status("h1", down.port), encode(down)))
    (notice,) = world("status", "-o", "json").json["notices"]
    assert "it is disabled, with 1 port down" in notice
    assert "ENABLED" in world.ok("network", "list").out
    world.ok(*notice.split("'")[1].split()[1:])
    assert world("status", "-o", "json").json["notices"] == []


def test_a_published_port_is_a_problem_until_a_host_has_an_address_for_it(world) -> None:
    address = publish(world)
    assert problems(world) == [("published", "8080/tcp", "error")]
    world.put(*address)
    assert problems(world) == []


def test_a_held_host_is_the_only_problem_of_its_backends_and_published_ports(world) -> None:
    publish(world)
    world.ok("host", "set", "h1", "--label", "rack=1")
    world.ok("publish", "a", "8081:80", "--network", "ext", "--host", "h1")
    world.put(Delete(keys.host("h1")), Delete(keys.health("h1")))
    assert {name for _, name, _ in problems(world)} >= {"h1", "shop", "8080/tcp"}
    assert "host h1 is not alive" in world("status").out
    world.put(Put(keys.held("h1"), encode(HeldHost(host="h1", reason="it was restored"))))
    assert problems(world) == [("host", "h1", "error")]


def test_a_host_whose_agent_is_down_is_no_problem_of_its_published_ports_or_a_sites_port(world) -> None:
    publish(world)
    world.ok("publish", "a", "8081:80", "--network", "ext", "--host", "h1")
    service = world.ok("service", "show", "shop", "-o", "json").json["id"]
    site = Problem(kind="host", name="h2", text="502: name a port", remedy="name a port", service=service)
    named = replace(port_of(world, "a"), name="docker-0123abcd", workload="blog/web", aliases=("blog-web-1",))
    world.put(health("h2", site), Put(keys.port(named.network, named.id), encode(named)))
    assert "502: name a port" in world("status").out
    unattended = Put(keys.inventory("h1"), encode(Host(name="h1", is_unattended=True)))
    world.put(Delete(keys.host("h1")), Delete(keys.health("h1")), unattended)
    world.ok("backend", "remove", "shop", "b")
    assert {name for _, name, _ in problems(world)} == {"h1", "h2", "shop"}
    out = " ".join(world("status").out.split())
    assert "502: first start the agent on h1, where the backends are" in out
    assert "(blog-web-1@h1: host 'h1' of container 'blog-web-1' is not alive" in out


def test_why_finds_the_published_port_of_a_service_by_its_name(world, refused) -> None:
    asked = "why", "shop", "--from-outside", "198.51.100.10"
    refused(*asked, says="service 'shop' is not published")
    world.put(*publish(world))
    for port in ((), ("--port", "8080"), ("--port", "80")):
        assert world.ok(*asked, *port).out.startswith("passes: 198.51.100.10 to 203.0.113.9, tcp 8080")
    refused(*asked, "--port", "81", says="not published at 81/tcp")


def test_a_path_is_one_problem_and_none_when_a_host_is_dead(world) -> None:
    for host, peer in (("h1", "h2"), ("h2", "h1")):
        world.put(
            health(
                host,
                Faults(host).problem(fault_kinds.UNCODED.quoting("no packets: open the firewall"), peer=peer),
            )
        )
    assert problems(world) == [("path", "h1", "error")]
    assert "h1 and h2: no packets" in world("status").out
    world.ok("host", "set", "h2", "--label", "rack=1")
    world.put(Delete(keys.host("h2")), Delete(keys.health("h2")))
    assert problems(world) == [("host", "h2", "error")]


def test_reports_of_other_programs_are_problems_even_if_unreadable(world) -> None:
    differs = Problem(kind="neutron", name="port 12", text="it differs: run sync")
    world.put(Put(keys.problems("neutron"), encode(ProblemReport(reporter="neutron", problems=(differs,)))))
    assert "neutron port 12: it differs: run sync" in world("status").out
    world.put(Put(keys.problems("neutron"), b"{"))
    assert problems(world) == [("reporter", "neutron", "error")]


def test_an_unreadable_admission_is_a_problem(world) -> None:
    world.put(Put(keys.admitted("h2"), b"{"))
    assert problems(world) == [("admission", "h2", "error")]


def test_a_published_port_without_a_listener_is_a_problem_of_its_project_and_not_of_the_host(world) -> None:
    world.put(health("h1", Problem(kind="published", name="80/tcp", project="shop", text="closed: start it")))
    assert "published shop/80/tcp: closed: start it" in world("status").out
    assert [each["state"] for each in world("status", "-o", "json").json["hosts"]] == ["ok", "ok"]


def test_a_project_sees_its_own_problems_and_no_details_of_hosts(world) -> None:
    kill(world, "a")
    world.put(health("h2", Faults("h2").problem(fault_kinds.UNCODED.quoting("secret: secret"))))
    for project, kinds in (("default", ["host", "service"]), ("other", ["host"])):
        seen = in_store(world, lambda store, project=project: SharedVerdict(store).at(1, project)).problems
        assert [each["kind"] for each in seen] == kinds
        assert "secret" not in json.dumps(seen)


async def test_ports_that_come_up_one_after_the_other_are_no_problem(monkeypatch) -> None:
    monkeypatch.setattr(status, "SETTLE_S", 60)
    store = MemoryStore()
    intent = Intent(store)
    await scenery.start_host(store, 1)
    await intent.networks.create("n")
    first = await intent.ports.create(PortSpec(name="first", network="n", host="h1"))
    reading = asyncio.create_task(status.settled_overview(store))
    assert not (await asyncio.wait([reading], timeout=0.05))[0]
    await intent.ports.create(PortSpec(name="second", network="n", host="h1"))
    await scenery.report(store, [first], PortState.UP)
    assert (await reading).is_well
    assert [each.name for each in (await status.overview(store)).verdict] == ["second"]


def test_an_agent_reports_a_bounded_number_of_faults_with_errors_first() -> None:
    faults, reports = Faults("h1"), []
    faults.on_change = reports.append
    faults.replace("many", [faults.problem(fault_kinds.STALE_NAT(error=n)) for n in range(2 * MAX_REPORTED)])
    for _ in range(2):
        faults.set("one", fault_kinds.UNCODED.quoting("broken"))
    faults.clear("many")
    assert [(len(each), each[0].text) for each in reports] == [
        (MAX_REPORTED, fault_kinds.STALE_NAT(error=0).text),
        (MAX_REPORTED, "broken"),
        (1, "broken"),
    ]


def test_a_report_counts_the_notices_that_it_leaves_out_and_marks_a_shortened_text() -> None:
    faults = Faults("h1")
    faults.set("many", *(fault_kinds.CONTAINERS_TOO_MANY(most=n) for n in range(MAX_REPORTED + 1)))
    faults.set("long", fault_kinds.STALE_NAT(error="x" * MAX_TEXT))
    assert faults.reported[0].text.endswith("x...")
    assert (len(faults.reported), faults.reported[-1].is_notice) == (MAX_REPORTED, True)
    assert faults.reported[-1].text.startswith("it has 3 more notices")


def test_a_source_that_reports_only_its_first_faults_counts_the_others() -> None:
    found = [fault_kinds.STALE_NAT(error=n) for n in range(5)]
    assert first_faults(found, 5) == found
    assert first_faults(found, 2) == [*found[:2], fault_kinds.MORE_FAULTS(count=3)]
