"""`plait why` takes the names of Compose, reports an end that does not run, and names a remedy's project."""

import shlex

import pytest
from msgspec.structs import replace
from tests.support.listed_containers import container, stored

from plait.intent import Intent, PortSpec
from plait.model.codec import encode
from plait.model.compose.applications import Application, ApplicationService
from plait.model.engines.docker import DockerNetwork, NetworkDefinition
from plait.model.entities import Host
from plait.store import keys
from plait.store.api import Delete, Put

from .test_containers import ask, on_store, shop, start, world

__all__ = ["shop", "world"]


@pytest.fixture
def killed(shop):
    shop.put(Put(keys.inventory("h1"), encode(Host(name="h1"))))
    shop.put(*stored(container("shop-cache-1", state="exited"), container("shop-job-1", state="exited")))
    return shop


@pytest.mark.parametrize(
    ("ends", "fact"),
    [
        ("shop/api shop/cache:6379", "shop/cache does not run"),
        ("api cache:6379", "shop/cache does not run"),
        ("shop/api shop-cache-1:6379", "shop-cache-1 does not run"),
        ("job shop/api:8000", "shop/job does not run"),
        ("job cache:6379", "shop/job and shop/cache do not run"),
    ],
)
def test_the_headline_reports_the_ends_that_do_not_run(killed, ends: str, fact: str) -> None:
    assert killed.ok("why", *ends.split()).out.startswith(f"would pass, but {fact}: ")
    answer = ask(killed, f"why {ends}")
    assert answer["verdict"] == f"would pass, but {fact}"
    assert answer["not_running"] == [word for word in fact.split() if word.startswith("shop")]


def test_a_denial_also_reports_the_end_that_does_not_run(killed) -> None:
    ask(killed, "group create cache --isolated --container shop/cache")
    assert ask(killed, "why api cache:6379")["verdict"] == "does not pass, and shop/cache does not run"


def test_a_stopped_container_is_judged_in_its_own_adopted_networks(killed) -> None:
    inner = ask(killed, "network show inner")["id"]
    adopted = DockerNetwork(
        host="h1", id="d" * 64, network=inner, bridge=NetworkDefinition(name="shop_inner")
    )
    killed.put(Put(keys.docker("h1", adopted.id), encode(adopted)))
    killed.put(*stored(container("shop-cache-1", state="exited", networks=("shop_inner",))))
    assert ask(killed, "why api cache:6379")["passes"]
    assert not ask(killed, "why shop/web cache:6379")["passes"]


def test_a_service_runs_while_one_replica_does(killed) -> None:
    killed.put(*stored(container("shop-sql-2", state="exited")))
    assert ask(killed, "why api shop/sql:5432")["verdict"] == "passes"
    assert ask(killed, "why api shop-sql-2:5432")["not_running"] == ["shop-sql-2"]


def test_a_container_whose_agent_is_down_is_not_reported_as_stopped(killed) -> None:
    killed.put(*stored(container("shop-sql-1")))
    on_store(killed, lambda store: store.commit([], [Delete(keys.host("h1"))]))
    answer = ask(killed, "why api shop/sql:5432")
    assert (answer["verdict"], answer["not_running"]) == ("does not pass", [])


def declare(plait, service: str) -> None:
    def edit(application: Application) -> Application:
        return replace(application, services=(ApplicationService(name=service),))

    ask(plait, "application create shop")
    on_store(plait, lambda store: Intent(store).applications.change("shop", edit))


def test_a_job_that_has_never_run_may_be_named_without_its_compose_project(shop) -> None:
    declare(shop, "migrate")
    assert ask(shop, "why migrate shop/sql:5432")["not_running"] == ["shop/migrate"]


def test_a_service_in_the_network_of_its_host_is_not_reported_as_stopped(killed) -> None:
    declare(killed, "exporter")
    killed.put(*stored(container("shop-exporter-1", project="", networks=("host",))))
    assert "shop/exporter runs in no network of its own" in killed("why", "api", "shop/exporter:9100").err


def test_the_sender_may_be_a_service_without_its_compose_project(shop) -> None:
    answer = ask(shop, "why api sql:5432")
    assert (answer["verdict"], answer["not_running"], answer["from_container"]) == (
        "passes",
        [],
        "shop-api-1",
    )
    start(shop, "wiki-api-1", "wiki/api", "web")
    assert "2 services (shop/api, wiki/api)" in shop("why", "api", "sql:5432").err


def test_a_port_that_is_no_number_is_refused(shop) -> None:
    assert "'http' is not a port number: choose 0 to 65535" in shop("why", "api", "sql:http").err


def test_each_command_of_a_remedy_names_its_project(world) -> None:
    ask(world, "network create back --subnet 10.8.0.0/24 -p other")
    for name in ("api", "sql"):
        spec = PortSpec(
            name=name,
            network="back",
            host="h1",
            device=name,
            namespace=f"/run/netns/{name}",
            workload=f"shop/{name}",
        )
        on_store(world, lambda store, spec=spec: Intent(store, project="other").ports.create(spec))
        ask(world, f"group create {name} --isolated --egress deny --container shop/{name} -p other")
    question = "why shop/api shop/sql:5432 -p other"
    commands = ask(world, question)["way_out"].split("'")[1].split(" && ")
    assert [command.endswith(" --project other") for command in commands] == [True, True]
    for command in commands:
        world.ok(*shlex.split(command)[1:])
    assert ask(world, question)["passes_when_up"]
