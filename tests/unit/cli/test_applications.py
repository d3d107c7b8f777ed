"""Applications in commands, files and the status, on the store of a real cluster with a split project.

h1 runs `web`, `api` and `db`, and h2 runs `worker`. The labels of `db` and `worker` give them groups.
"""

import asyncio
from pathlib import Path

import pytest
from tests.releases.running import restore_store

from plait.intent import Intent
from plait.model.codec import encode
from plait.model.compose.applications import Application, ApplicationService, running_ports
from plait.model.engines.containers import ContainerIndex, listed_name
from plait.model.entities import ContainerReport, Health, Port
from plait.model.health.fault_kinds import SERVICE_RESTARTS
from plait.store import keys
from plait.store.api import Delete, Put
from plait.store.memory import MemoryStore

from .conftest import Cli
from .test_verdict import health

RELEASE = Path(__file__).parents[2] / "releases/b61fbb31"
SHOP = "applications: {shop: {placement: {web: h1, api: h1, db: h1, worker: [h2]}}}"


@pytest.fixture
def apply(plait: Cli, tmp_path: Path):
    def apply(text: str, *options: str) -> None:
        (file := tmp_path / "file.yaml").write_text(text)
        answer = plait("apply", "-f", str(file), *options)
        assert answer.code == 0, answer.err

    return apply


@pytest.fixture(autouse=True)
def _shop(plait: Cli, apply) -> None:
    restore_store(RELEASE, plait)
    apply(SHOP)


def problems(plait: Cli) -> list[str]:
    listed = plait("status", "-o", "json").json["problems"]
    return [each["text"].partition(": ")[0] for each in listed if each["kind"] == "application"]


def placement(plait: Cli) -> dict[str, tuple[list[str], list[str]]]:
    services = plait.ok("application", "show", "shop", "-o", "json").json["services"]
    return {each["service"]: (each["belongs_to"], each["containers"]) for each in services}


def test_an_application_shows_where_each_service_belongs_and_runs(plait: Cli) -> None:
    assert "can't start on h2 any more" in plait("application", "place", "shop", "worker", "h1").err
    assert placement(plait)["worker"] == (["h1"], ["shop-worker-1@h2"])
    assert placement(plait)["web"] == (["h1"], ["shop-web-1@h1"])
    assert plait.ok("application", "list").out.split()[-3:] == ["shop", "h1", "api,db,web,worker"]
    assert plait.audit() == []


def test_the_status_names_the_services_that_run_nowhere_or_have_no_host(plait: Cli, apply) -> None:
    assert problems(plait) == []
    more = "mailer: h2, new: {}, migrate: {hosts: h1, mode: job}, debug: {mode: optional}"
    more += ", backup: {mode: job}"
    apply(f"applications: {{shop: {{placement: {{{more}}}}}, blog: {{placement: {{a: h1, b: h2}}}}}}")
    plait.ok("application", "forget", "shop", "worker")
    assert set(problems(plait)) == {
        "service 'mailer' runs nowhere",
        "service 'new' has no host, and runs nowhere",
        "service 'worker' has no host, and runs on h2",
        "job 'backup' has no host",
        "none of its services runs",
    }


def test_each_host_of_a_placement_counts_and_speaks_only_for_itself(plait: Cli) -> None:
    plait.ok("application", "place", "shop", "api", "h1", "h2")
    assert problems(plait) == ["service 'api' does not run on h2"]
    assert "see 'plait logs shop/api@h2'" in plait("status").out
    loop = SERVICE_RESTARTS(service="api", host="h2", container="c", reason="exit code 1", options="").of(
        "application", "shop", "default"
    )
    plait.put(health("h1", loop))
    assert problems(plait) == ["service 'api' does not run on h2"]
    plait.put(health("h2", loop))
    assert problems(plait) == ["service 'api' keeps restarting on h2 (exit code 1)"]
    assert "h2: service" not in plait("status").out
    plait.put(Put(keys.health("h2"), encode(Health(host="h2", deploying=("shop/api",)))))
    assert problems(plait) == []


def test_the_status_names_an_open_service_of_a_closed_application_until_its_remedy_is_run(plait: Cli) -> None:
    plait.ok("group", "create", "front", "--container", "shop/web")
    plait.ok("group", "create", "lax", "--container", "shop/api", "--ingress", "allow")
    assert problems(plait) == ["service 'api' has no security group, unlike most others"]
    (remedy,) = (p["remedy"] for p in plait("status", "-o", "json").json["problems"] if p["name"] == "shop")
    plait.ok(*remedy.split("'")[1].split()[1:])
    assert problems(plait) == []


def test_pruning_keeps_an_application_that_the_files_do_not_mention(plait: Cli, apply) -> None:
    before = placement(plait)
    apply("groups: {other: {}}", "--prune", "--yes")
    assert placement(plait) == before
    apply(SHOP.replace("db: h1, ", ""), "--prune", "--yes")
    assert placement(plait) == before | {"db": ([], ["shop-db-1@h1"])}


def test_a_wrong_name_changes_nothing(refused) -> None:
    refused("application", "place", "shop", "db", "h9", says="known hosts are h1, h2")
    refused("application", "place", "shop", "shop/db", "h1", says="'shop/db' is not a name")
    refused("application", "place", "shoq", "db", "h1", says="no application 'shoq'")
    refused("application", "forget", "shop", "bd", says="has no service 'bd'")
    refused("application", "create", "shop", says="already")


def test_a_manifest_warns_as_the_command_does(plait: Cli, tmp_path: Path) -> None:
    (file := tmp_path / "moved.yaml").write_text(
        "applications: {shop: {default-hosts: H1, placement: {db: h9}}}"
    )
    assert "warning" not in plait.ok("validate", "-f", str(file)).out
    answer = plait("apply", "-f", str(file), "--strict")  # A release has accepted that.
    for warning in ("host 'H1' is not known", "host 'h9' is not known", "'db' can't start on h1 any more"):
        assert (answer.code, warning in answer.out) == (0, True)


def test_a_service_of_a_dead_host_runs_nowhere_as_in_the_status(plait: Cli) -> None:
    plait.put(Delete(keys.host("h2")))
    assert (problems(plait), placement(plait)["worker"]) == (["service 'worker' runs nowhere"], (["h2"], []))


def test_hosts_that_deploy_at_once_keep_each_other_s_services() -> None:
    async def work() -> Application:
        applications = Intent(MemoryStore()).applications
        await asyncio.gather(*(applications.place("shop", f"s{n}", [f"h{n}"]) for n in range(5)))
        (stored,) = await applications.list()
        return stored

    assert [service.hosts for service in asyncio.run(work()).services] == [(f"h{n}",) for n in range(5)]


def test_a_container_that_its_host_reports_as_a_one_off_is_no_running_service(plait: Cli) -> None:
    containers = ContainerReport(one_offs=("shop-web-1", "shop-worker-1"))
    plait.put(Put(keys.health("h1"), encode(Health(host="h1", containers=containers))))
    assert [placement(plait)[name][1] for name in ("web", "worker")] == [[], ["shop-worker-1@h2"]]


def test_a_container_of_compose_run_is_no_running_service() -> None:
    shop = Application(id="a", name="shop", services=(ApplicationService(name="db"),))
    names = {"name": "shop-db-run-0123456789ab", "workload": "shop/db"}
    port = Port(id="p", network="n", mac="02:00:00:00:00:01", host="h2", **names)
    assert running_ports(shop, [port]) == {"db": []}


def test_a_namesake_on_a_second_host_is_listed_by_a_name_that_commands_take() -> None:
    names = {"name": "docker-e185193251e8", "aliases": ("pad-app-1",), "workload": "pad/app"}
    port = Port(id="p", network="n", mac="02:00:00:00:00:01", host="h2", **names)
    assert (listed_name(port), ContainerIndex([port]).ports(listed_name(port))) == ("pad-app-1@h2", [port])
