"""`plait traffic` with a host that is only records. `plait why` judges each remedy after it is applied."""

import asyncio
import json
import shlex
import threading

import pytest
import yaml
from tests.support import scenery
from tests.support.reports import Reporter
from tests.unit.features.suggest.flows import flow
from tests.unit.manifest.stores import project

from plait.features.observe import inquiry
from plait.features.observe.inquiry import NameCache
from plait.features.traffic.annotator import Annotator
from plait.intent import Intent, PortSpec
from plait.model.codec import encode
from plait.runtime.tasks import closed_after
from plait.store import keys
from plait.store.api import Delete, Put
from plait.store.open import open_store

WORLD = """
network create net --subnet 10.0.0.0/24
group create web
group create db
group create jail --egress deny
rule add db --name no-ssh --protocol tcp --port 22 --deny --priority 7
port create web-1 --network net --group web
port create db-1 --network net --group db
port create jail-1 --network net --group jail
port create free-1 --network net
"""


@pytest.fixture
def traffic(plait):
    """Run the command while host h1 reports these samples; return its answer."""
    for line in WORLD.strip().splitlines():
        plait.ok(*line.split())

    def run(*texts, options=("-o", "json"), domain=None):
        is_up, has_ended = threading.Event(), threading.Event()

        async def host():
            store = open_store(plait.url)
            await scenery.start_host(store, 1)
            reporter = await Reporter(store, "default").read()
            is_up.set()
            samples = [reporter.sample(each, domain=domain) for each in texts]
            while not has_ended.is_set():
                await reporter.answer(samples)
                await asyncio.sleep(0.01)
            await store.close()

        (thread := threading.Thread(target=lambda: asyncio.run(host()))).start()
        try:
            is_up.wait(60)
            return plait.ok("traffic", "--for", "0", *options)
        finally:
            has_ended.set()
            thread.join()

    return run


def remedy_of(traffic, text, **more):
    (flow,) = traffic(text, **more).json["flows"]
    return flow["remedy"]


def passes(plait, source, destination, port):
    there = plait("why", source, destination, "--port", str(port), "-o", "json").json["there"]
    return all(each["allowed"] for each in (there["out"], *there["in"]))


def test_the_table_has_a_line_for_each_edge(traffic):
    flows = ("allow web-1 free-1 tcp 80 no_group", "drop web-1 db-1 tcp 22 ingress db no-ssh")
    lines = [line.split()[:6] for line in traffic(*flows, options=()).out.splitlines()]
    assert lines[1:3] == [["web", "db", "tcp", "22", "0", "1"], ["web", "free-1", "tcp", "80", "1", "0"]]


def test_a_stream_for_people_prints_each_edge_once(traffic):
    lines = traffic(*["drop web-1 db-1 tcp 1 ingress db"] * 2, options=("--follow",)).out.splitlines()
    assert lines == [
        "observing on 1 host",
        "drop   web -> db  tcp 1  ingress default of group 'db'",
        "2 packets dropped",
    ]


@pytest.mark.parametrize(
    ("sample", "says"),
    [
        ("drop web-1 db-1 tcp 5432 ingress db", ""),
        ("drop web-1 db-1 tcp 22 ingress db no-ssh", "overrides rule 'no-ssh'"),
        ("drop jail-1 db-1 tcp 22 egress jail", "overrides rule 'no-ssh'"),
        ("drop free-1 db-1 tcp 5432 ingress db", "free-1 has no security group of its own"),
    ],
)
@pytest.mark.ci
def test_the_commands_of_a_remedy_allow_the_flow_and_no_other_port(plait, traffic, sample, says):
    _, source, destination, _, port, *_ = sample.split()
    remedy = remedy_of(traffic, sample)
    assert says in remedy["note"]
    assert not passes(plait, source, destination, port)
    for command in remedy["commands"]:
        assert plait(*shlex.split(command)[1:]).code == 0
    assert passes(plait, source, destination, port)
    assert not passes(plait, source, destination, int(port) + 1)


def test_the_yaml_of_a_remedy_allows_the_flow_as_a_part_of_the_manifest(plait, traffic, tmp_path):
    remedy = remedy_of(traffic, "drop jail-1 db-1 tcp 22 egress jail")
    manifest = yaml.safe_load(plait.ok("export").out)
    for name, group in yaml.safe_load(remedy["yaml"])["groups"].items():
        manifest["groups"][name].setdefault("rules", []).extend(group["rules"])
    (tmp_path / "net.json").write_text(json.dumps(manifest))
    assert plait("apply", "-f", str(tmp_path / "net.json")).code == 0
    assert passes(plait, "jail-1", "db-1", 22)


@pytest.mark.parametrize("form", ["commands", "yaml"])
@pytest.mark.ci
def test_a_remedy_names_a_service_of_compose_so_that_it_outlasts_its_ports(plait, traffic, tmp_path, form):
    async def start():
        async with closed_after(open_store(plait.url)) as store:
            await Intent(store).ports.create(PortSpec(network="net", name="api-1", workload="shop/api"))

    asyncio.run(start())
    remedy = remedy_of(traffic, "drop api-1 db-1 tcp 5432 ingress db")
    (tmp_path / "net.yaml").write_text(remedy["yaml"])
    for command in remedy["commands"] if form == "commands" else [f"plait apply -f {tmp_path}/net.yaml"]:
        assert plait(*shlex.split(command)[1:]).code == 0
    assert passes(plait, "api-1", "db-1", 5432)
    assert plait("group", "show", "shop-api", "-o", "json").json["containers"] == ["shop/api"]


async def test_the_first_flow_of_a_container_waits_for_its_name_for_a_while(monkeypatch):
    intent = await project({"networks": {"net": {"subnets": ["10.0.0.0/24"]}}})
    port = await intent.ports.create(PortSpec(network="net", name="docker-0123456789ab"))
    sample = (await Reporter(intent.store, "default").read()).sample(
        f"allow {port.name} 192.0.2.1 tcp 80 no_group"
    )
    await (names := NameCache(intent.store, "default")).read([sample])
    for patience_s, waits in ((0, False), (600, True)):
        monkeypatch.setattr(inquiry, "NAMING_S", patience_s)
        assert names.awaits_name(sample) == waits
    await intent.ports.set(port.id, name="shop-web-1", workload="shop/web")
    await names.read([sample])
    assert (names.awaits_name(sample), names.ports[port.id]) == (False, "shop-web-1")


async def test_a_port_that_its_host_stores_after_the_first_flow_gets_its_name(monkeypatch):
    monkeypatch.setattr(inquiry, "NAMING_S", 600)
    intent = await project({"networks": {"net": {"subnets": ["10.0.0.0/24"]}}})
    port = await intent.ports.create(PortSpec(network="net", name="web"))
    sample = (await Reporter(intent.store, "default").read()).sample("allow web 192.0.2.1 tcp 80 no_group")
    key = keys.port(port.network, port.id)
    await intent.store.commit([], [Delete(key)])
    await (names := NameCache(intent.store, "default")).read([sample])
    await (foreign := NameCache(intent.store, "other")).read([sample])
    assert names.awaits_name(sample)
    await intent.store.commit([], [Put(key, encode(port))])
    for cache, name in ((names, "web"), (foreign, None)):
        await cache.read([sample])
        assert (cache.awaits_name(sample), cache.ports[port.id]) == (False, name)


async def test_each_deleted_port_causes_one_read_of_the_directory(monkeypatch):
    monkeypatch.setattr("plait.features.traffic.annotator.MAX_AGE_S", 600)
    annotator = Annotator(await project())
    reads = [await annotator.refresh([flow(name, "192.0.2.1", 80)]) for name in "abab"]
    assert reads == [True, True, False, False]


def test_a_refused_name_gets_a_rule_by_name_unless_it_is_a_wildcard(plait, traffic):
    refused = "drop jail-1 10.0.0.1 udp 53 name_refused jail"
    (command,) = remedy_of(traffic, refused, domain="api.example.com")["commands"]
    assert command.endswith("--protocol tcp --port 443 --domain api.example.com")
    assert plait(*shlex.split(command)[1:]).code == 0
    assert remedy_of(traffic, refused, domain="*.example.com")["commands"] == []


def test_a_remedy_for_the_internet_says_that_it_admits_every_client(traffic):
    remedy = remedy_of(traffic, "drop 192.0.2.9 web-1 tcp 443 ingress web")
    assert "addresses" not in remedy["yaml"]
    assert "every client; --cidr 192.0.2.9" in remedy["note"]


def test_drops_that_no_rule_can_undo_get_only_a_note(plait, traffic):
    plait.ok("rule", "add", "db", "--name", "never", "--protocol", "udp", "--deny", "--priority", "1000")
    answer = traffic("drop web-1 db-1 udp 9 ingress db never", "drop web-1 10.9.9.9 tcp 80 no_route").json
    outranked, unrouted = (each["remedy"] for each in answer["flows"])
    assert outranked["commands"] == unrouted["commands"] == []
    assert "No rule outranks rule 'never'" in outranked["note"]


@pytest.mark.parametrize(
    ("line", "code", "says"),
    [("--for 2h", 2, "add --follow"), ("-o name", 2, "no names"), ("-p nobody", 1, "nothing in project")],
)
def test_bad_input_is_refused(plait, refused, line, code, says):
    plait.ok("group", "create", "web")
    refused("traffic", *line.split(), code=code, says=says)
