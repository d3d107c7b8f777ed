"""A real Traefik with the guide's options on h1, and labelled containers on both hosts."""

import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from tests.lab.conftest import lab_name
from tests.lab.docker.outage import Outage
from tests.lab.host_uplink.conftest import OPTIONS, problems
from tests.lab.host_uplink.edge import Box, Stage
from tests.lab.host_uplink.test_programs import PROGRAMS
from tests.support import power
from tests.support.traefik import TRAEFIK, definitions, needs_traefik

from plait.lab.engine import start_engines
from plait.lab.image import IMAGE
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.store import keys
from plait.store.api import Delete

pytestmark = [pytest.mark.slow, needs_traefik]

GUIDE = (Path(__file__).parents[3] / "docs/how-to/traefik.md").read_text()
PROXY, BLOG = (yaml.safe_load(text)["services"] for text in re.findall(r"```yaml\n(.*?)```", GUIDE, re.S)[:2])
NOT_FOUND = "404 page not found"


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=2, provider=True, cluster=True) as lab:
        lab.start_agents(**OPTIONS)
        yield lab


@pytest.fixture(scope="module")
def underlay() -> None:
    """Not judged in this lab."""


@pytest.fixture(scope="module")
def stage(lab: Lab) -> Stage:
    stage = Stage(lab, start_engines(lab.hosts.values()))
    for name in ("proxy", "private"):
        stage.network(name, is_wide=True)
    run(stage, "h2", "hidden", *site("hidden"), network="private")
    run(stage, "h2", "blog", *(f"--label={label}" for label in BLOG["blog"]["labels"]))
    start_traefik(stage)
    return stage


def start_traefik(stage: Stage) -> None:
    mounts = f"--volume={TRAEFIK}:/traefik:ro", f"--volume={stage.engine.socket}:/var/run/docker.sock"
    own = "traefik.enable=true", "traefik.http.middlewares.closed.ipallowlist.sourcerange=192.0.2.1"
    labels = (f"--label={label}" for label in (*PROXY["traefik"]["labels"], *own))
    flags = "--api.insecure", "--global.checknewversion=false", "--providers.providersthrottleduration=0"
    command = IMAGE, "/traefik", *PROXY["traefik"]["command"], *flags
    stage.start("traefik", "proxy", "-p80:80", *labels, *mounts, *PROGRAMS, run=command)


def site(name: str, *more: str) -> list[str]:
    labels = "enable=true", f"http.routers.{name}.rule=Host(`{name}.example.com`)", *more
    return [f"--label=traefik.{label}" for label in labels]


def run(stage: Stage, host: str, name: str, *options: str, network: str = "proxy") -> None:
    """Start a web server whose page is its name."""
    command = IMAGE, "sh", "-c", f"echo {name} >/index.html; exec httpd -f -h /"
    stage.engines[host].docker("run", "-d", f"--name={name}", f"--network={network}", *options, *command)


def curl(box: Box, arguments: str) -> str:
    return box.run(f"curl -s --noproxy '*' --max-time 3 {arguments} || true")


def pages(stage: Stage, name: str) -> set[str]:
    """Return the different answers that a visitor gets to four requests."""
    urls = f" {stage.host.address}" * 4
    return set(curl(Box(stage.far), f"-w '\\n' -H 'Host: {name}.example.com' {urls}").splitlines()) - {""}


def expect(stage: Stage, name: str, *wanted: str) -> None:
    wait_until(lambda: pages(stage, name) == set(wanted), f"{name} has {wanted}", timeout_s=60, every_s=0.5)


def expect_problem(stage: Stage, text: str) -> None:
    wait_until(lambda: text in problems(stage.host), text, timeout_s=60, every_s=1)


def test_only_traefik_reads_labels_and_only_those_of_its_networks(stage: Stage) -> None:
    expect(stage, "blog", "blog")
    traefik, blog = stage.box("traefik", "proxy"), stage.box("blog", "proxy", stage.other)
    assert set(json.loads(curl(traefik, "127.0.0.1:8099"))["http"]["routers"]) == {"blog"}
    for box in (blog, Box(stage.host.namespace)):
        assert NOT_FOUND in curl(box, traefik.address)
        assert curl(box, f"{traefik.address}:8099 127.0.0.1:8099") == ""
    stored = stage.lab.frontend.run(lambda intent: intent.store.snapshot(keys.ROOT)).items.values()
    assert {name for item in stored for name in re.findall(rb"Host\(`(\w+)", item.value)} == {b"blog"}
    assert stage.lab.frontend.run(lambda intent: intent.ports.get("blog")).container_name == "blog"


def test_a_remote_container_has_the_routes_of_a_local_one_and_replicas_share_them(stage: Stage) -> None:
    labels = site(
        "shop",
        "http.services.shop.loadbalancer.server.port=80",
        "http.routers.shop.middlewares=shop@docker",
        "http.middlewares.shop.headers.customResponseHeaders.X-Shop=a, b",
    )

    def of_shop(provider: str, host: str, container: str) -> str:
        raw = json.loads(curl(stage.box("traefik", "proxy"), "127.0.0.1:8080/api/rawdata"))
        found = {name: entry for name, entry in definitions(raw, provider).items() if "shop" in name}
        return str(found).replace(stage.box(container, "proxy", stage.engines[host]).address, "ADDRESS")

    run(stage, "h2", "far", *labels)
    expect(stage, "shop", "far")
    remote = of_shop("http", "h2", "far")
    run(stage, "h1", "near", *labels)
    expect(stage, "shop", "far", "near")
    wait_until(lambda: of_shop("docker", "h1", "near") == remote, f"the Docker provider has {remote}")
    stage.other.docker("rm", "--force", "far")
    expect(stage, "shop", "near")


def test_a_local_container_needs_no_port_label_and_a_guest_has_its_owner_s_address(stage: Stage) -> None:
    run(stage, "h1", "notes", *site("notes"))
    stage.start("vpn", "proxy", on=stage.other)
    run(stage, "h2", "guest", *site("guest"), network="container:vpn")
    for name in ("notes", "guest"):
        expect(stage, name, name)


def test_a_container_in_two_networks_is_served_only_in_the_one_that_its_label_names(stage: Stage) -> None:
    for network in ("private", "proxy"):
        name = f"by-{network}"
        run(stage, "h2", name, *site(name, f"docker.network={network}"), network="private")
        stage.other.docker("network", "connect", "proxy", name)
    expect(stage, "by-proxy", "by-proxy")
    assert pages(stage, "by-private") == {NOT_FOUND}


def test_a_port_that_is_taken_in_the_container_is_in_the_status(stage: Stage) -> None:
    run(stage, "h1", "busy", "--label=plait.traefik=80", network="bridge")
    wait_until(lambda: curl(stage.box("busy", "bridge"), "127.0.0.1") == "busy\n", "it has the port")
    stage.engine.docker("network", "connect", "proxy", "busy")
    expect_problem(
        stage, "'busy' gets no routes at port 80, because it can't be opened (Address already in use)"
    )
    stage.engine.docker("rm", "--force", "busy")


def test_a_mistake_costs_only_its_own_routes_and_is_in_the_status(stage: Stage) -> None:
    run(stage, "h2", "typo", *site("typo", "http.routers.typo.midlewares=closed"))
    run(stage, "h2", "rival", *site("blog", "http.routers.blog.priority=7"))
    run(stage, "h2", "admin", *site("admin", "http.routers.admin.middlewares=closed@docker"))
    expect(stage, "admin", "Forbidden")
    expect(stage, "blog", NOT_FOUND)
    assert pages(stage, "typo") == {NOT_FOUND}
    expect_problem(stage, "label traefik.http.routers.typo.midlewares is unknown: did you mean middlewares?")
    expect_problem(stage, "define it differently ('blog' on h2, 'rival' on h2)")
    stage.other.docker("rm", "--force", "typo", "rival")
    expect(stage, "blog", "blog")
    expect_problem(stage, "all is well")


def test_routes_follow_containers_without_the_store_and_old_labels_open_nothing(stage: Stage) -> None:
    outage, h2 = Outage(stage.lab), stage.other
    run(stage, "h2", "wiki", *site("wiki"))
    expect(stage, "wiki", "wiki")
    outage.begin()
    try:
        h2.docker("pause", "wiki")
        expect(stage, "wiki", NOT_FOUND)
        h2.docker("rm", "--force", "wiki")
        run(stage, "h2", "wiki", *site("wiki"))
        expect(stage, "wiki", "wiki")

        traefik = stage.box("traefik", "proxy")
        before, after = curl(traefik, "127.0.0.1:8099"), []
        stage.host.kill_agent()
        assert pages(stage, "wiki") == {"wiki"}
        stage.host.start_agent(**OPTIONS)
        wait_until(
            lambda: after.append(curl(traefik, "127.0.0.1:8099")) or after[-1], "it answers", timeout_s=90
        )
        assert after[-1] == before

        h2.docker("rm", "--force", "wiki")
        run(stage, "h2", "wiki", *site("wiki", "http.routers.wiki.middlewares=closed"))
        wait_until(lambda: "labels wait for the store" in problems(h2.host), "h2 says so", timeout_s=30)
        stage.engine.docker("rm", "--force", "traefik")
        start_traefik(stage)
        expect(stage, "blog", "blog")
        assert pages(stage, "wiki") == {NOT_FOUND}
    finally:
        outage.end()
    expect(stage, "wiki", "Forbidden")


def test_routes_outlast_a_store_that_has_lost_the_reports(stage: Stage) -> None:
    reports, in_store = [keys.traefik(host) for host in stage.engines], stage.lab.frontend.run

    def stored() -> int:
        return len(in_store(lambda intent: intent.store.get(reports)).items)

    expect(stage, "blog", "blog")
    stage.other.host.kill_agent()
    try:
        in_store(lambda intent: intent.store.commit([], list(map(Delete, reports))))
        wait_until(lambda: stored() == 1, "h1 has noticed the loss")
        assert "blog.example.com" in curl(stage.box("traefik", "proxy"), "127.0.0.1:8099")
    finally:
        stage.other.host.start_agent(**OPTIONS)
    wait_until(lambda: stored() == 2, "h2 has written its report again", timeout_s=60)


def test_the_routes_of_a_dead_host_end(stage: Stage) -> None:
    expect(stage, "blog", "blog")
    power.cut(stage.lab, "h2")
    expect(stage, "blog", NOT_FOUND)
