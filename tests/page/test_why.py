"""Why? about the services of Compose in the project `other`, while the web UI shows all projects."""

import shlex
import subprocess
from contextlib import closing

import pytest
from playwright.sync_api import expect
from tests.page.sites import Site
from tests.support import scenery
from tests.support.listed_containers import container, stored

from plait.intent import Intent, PortSpec
from plait.lab.host import plait_command
from plait.model.entities import PortState


@pytest.fixture(scope="module")
def store_url(tmp_path_factory):
    return f"sqlite://{tmp_path_factory.mktemp('page')}/store.db"


@pytest.fixture(scope="module")
def site(store_url, tmp_path_factory):
    """The services web, api and db run, and cache has been killed. api and db are isolated."""

    async def build(store):
        await scenery.build(store, hosts=1, endpoints=10)
        other = Intent(store, project="other")
        await other.networks.create("back", subnets=["10.88.0.0/24"])
        for service in ("web", "api", "db"):
            name = f"blog-{service}-1"
            place = {"host": "h1", "device": service, "namespace": f"/run/netns/{name}"}
            spec = PortSpec(
                name=name, network="back", aliases=(name, service), workload=f"blog/{service}", **place
            )
            await scenery.report(store, [await other.ports.create(spec)], PortState.UP)
        await store.commit([], stored(container("blog-cache-1", project="other", state="exited")))

    with closing(Site(store_url, tmp_path_factory.mktemp("page"))) as site:
        site.call(build)
        yield site


@pytest.fixture
def ask(site, visit):
    def answer(question):
        fields = dict(zip(("from", "to", "port"), question.split(), strict=True))
        return visit(site.server, token=site.token, view="why", **fields).locator("main")

    return answer


@pytest.mark.parametrize("ends", ["blog/web blog/cache", "cache blog/web"])
def test_the_headline_reports_an_end_that_does_not_run(ask, ends):
    expect(ask(f"{ends} 6379").locator("h2")).to_have_text("Would pass, but blog/cache does not run")


def test_a_port_that_is_no_number_and_an_unknown_sender_get_one_line(ask):
    expect(ask("blog/web blog/db http").get_by_role("alert")).to_contain_text("give a whole number")
    expect(ask("nobody blog/db 80").get_by_role("alert")).to_contain_text("'nobody'")


def test_the_remedy_for_two_isolated_services_works_in_their_project(ask, store_url):
    def plait(line):
        subprocess.run([plait_command(), "--store", store_url, *shlex.split(line)[1:]], check=True)

    for name in ("api", "db"):
        plait(f"plait -p other group create {name} --isolated --egress deny --container blog/{name}")
    answer = ask("api blog/db 5432")
    expect(answer.locator("h2")).to_have_text("No")
    first, second = answer.locator("code").first.inner_text().split(" && ")
    plait(first)
    plait(second)
    expect(answer.locator("h2")).to_have_text("Yes")
