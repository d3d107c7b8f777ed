"""`plait application end`: the parts that a host removes, and the end of the record."""

import asyncio
import dataclasses
from contextlib import nullcontext

import pytest
from msgspec.structs import replace
from tests.histories.servers import on_servers, settle
from tests.unit.docker.compose.world import FILES, NETWORK, Instance, hosts, mounting, refused

from plait.agent.api.calls import NotNow
from plait.diagnose.status import overview
from plait.docker.adoption.records import RESERVATION
from plait.docker.compose.folder import Texts
from plait.docker.compose.request import Choice
from plait.docker.containers.ending import is_cancelled, parts_of
from plait.docker.containers.schedules import remove_jobs
from plait.frontends.engines import options
from plait.intent.cluster.applications import with_end
from plait.model.compose.applications import Application
from plait.store.etcd.quiet_grpc import grpc

IDS = ("shop-web-1", "shop-proxy-1", "shop-panel-1")
ENDED = Application(id="a", name="shop", ended_at=1_800_000_000, ended_containers=IDS)


def parts(ended=ENDED, *, created="2027-01-01T00:00:00Z", more=(), joined=(), **agent):
    """`joined`: the networks of some containers, by their names. `theirs` is another project's."""
    h1, _ = hosts({}, web={})
    h1.instances += more
    project = h1.project()
    state = replace(project.agent, **agent)
    containers = [replace(container, created=created) for container in project.containers]
    own = project.networks[NETWORK]
    reserved = replace(
        own.definition, name=RESERVATION, labels={}, options={options.RESERVATION: "10.0.0.0/8"}
    )
    networks = {**project.networks, RESERVATION: dataclasses.replace(own, definition=reserved)}
    theirs = replace(own.definition, name="theirs", options={options.PROJECT: "other"})
    networks["theirs"] = dataclasses.replace(own, definition=theirs)
    for index, container in enumerate(containers):
        if names := dict(joined).get(container.name):
            endpoints = dict.fromkeys(names, container.networks[NETWORK])
            settings = replace(container.network_settings, networks=endpoints)
            containers[index] = replace(container, network_settings=settings)
    if not joined:
        del networks["theirs"]
    found = parts_of(ended, "h1", state.moved.get("shop"), state.adoptions, containers, networks)
    return found and ([container.name for container in found.containers], found.adopted, found.networks)


def test_a_host_removes_the_projects_containers_and_networks():
    assert parts() == parts(moved={}) == (["shop-web-1"], [NETWORK], [])
    assert parts(adoptions={}) == (["shop-web-1"], [], [NETWORK])


@pytest.mark.parametrize(("status", "networks"), [("running", []), ("exited", [NETWORK])])
def test_another_projects_container_stays_with_the_network_that_it_runs_in(status, networks):
    assert parts(more=[Instance("a", 1, "", "", status, project="blog")]) == (["shop-web-1"], networks, [])


def test_no_record_removes_a_project_that_the_host_has_not_brought_into_its_project():
    assert parts(replace(ENDED, project="other")) is None
    assert parts(replace(ENDED, project="other"), moved={}, adoptions={}) is None


def test_a_host_removes_a_project_whose_files_name_the_driver():
    assert parts(moved={}, adoptions={}) == (["shop-web-1"], [], [NETWORK])


def test_an_end_removes_nothing_that_another_project_shares_or_that_only_admins_see():
    more = [Instance(service, 1, "", "", "running") for service in ("proxy", "panel")]
    joined = {"shop-proxy-1": (NETWORK, "theirs"), "shop-panel-1": ("bridge",)}
    assert parts(moved={}, adoptions={}, more=more, joined=joined) == (["shop-web-1"], [], [])
    assert parts(replace(ENDED, project="other"), moved={}, adoptions={}, more=more, joined=joined) is None
    del joined["shop-proxy-1"]
    assert parts(moved={}, adoptions={}, more=more[1:], joined=joined) == (["shop-web-1"], [], [NETWORK])


@pytest.mark.parametrize("created", ["2020-01-01T00:00:00Z", "2040-01-01T00:00:00Z"])
def test_an_end_removes_its_containers_and_no_later_deployment_whatever_the_clocks_show(created):
    assert parts(created=created) == (["shop-web-1"], [NETWORK], [])
    assert parts(created=created, more=[Instance("web", 2, "", "", "running")]) is None
    assert parts(replace(ENDED, ended_containers=()), created=created) is None


def test_a_deployment_after_an_end_needs_the_word_only_on_an_outdated_copy():
    h1, h2 = hosts({"data": FILES}, db=mounting("data:/data"))
    h1.move("db", choice=Choice.REMOVE)
    h2.disk["data"] = FILES
    h2.move("db")
    h2.disk["data"] = replace(FILES, digest="newer")
    h1.world.stored = replace(with_end(h1.world.stored, (), (), now=1), ended_at=0)
    for host in (h1, h2):
        host.instances, host.moved, host.texts, host.driver = [], {}, Texts("", ""), ""
    with refused("the data of service 'db' is on h2"):
        h1.plan()
    assert h1.plan(accepted=["db"]).here == h2.plan().here
    h2.move()
    assert h2.running() == ["db"]


def test_a_later_run_of_a_job_does_not_cancel_an_end():
    later = Instance("report", 1, "", "").inspected()
    run = replace(later, config=replace(later.config, labels=later.labels | {"com.docker.job.id": "1"}))
    assert (is_cancelled(ENDED, "h1", [later]), is_cancelled(ENDED, "h1", [run])) == (True, False)


@pytest.mark.parametrize("code", ["OK", "UNIMPLEMENTED", "UNAVAILABLE"])
def test_an_end_removes_the_project_s_jobs_and_waits_only_for_a_docker_that_has_jobs(tmp_path, code):
    calls = []

    async def answer(request, context):
        if code != "OK":
            await context.abort(grpc.StatusCode[code])
        calls.append(request)
        return b"\n\x07\n\x02id\x12\x01n"  # One job, with an id and a name.

    async def end():
        server, handler = grpc.aio.server(), grpc.unary_unary_rpc_method_handler(answer)
        methods = {"List": handler, "Remove": handler}
        service = grpc.method_handlers_generic_handler("org.mobyproject.extension.jobs.api.v0.Jobs", methods)
        server.add_generic_rpc_handlers([service])
        server.add_insecure_port(f"unix:{tmp_path}/s")
        await server.start()
        try:
            await remove_jobs(tmp_path / "s", "shop")
        finally:
            await server.stop(None)

    with pytest.raises(NotNow) if code == "UNAVAILABLE" else nullcontext():
        asyncio.run(end())
    assert calls == ([b"\x12\x1fcom.docker.compose.project=shop", b"\n\x02id"] if code == "OK" else [])


def test_an_end_on_other_hosts_removes_nothing():
    assert parts(replace(ENDED, ended_at=0, ended_on=(("h2", ENDED.ended_at),))) is None
    assert parts(replace(ENDED, ended_at=0, ended_on=(("h1", ENDED.ended_at),))) == parts()


@pytest.mark.ci
@on_servers
async def test_the_record_stays_as_a_notice_until_no_host_has_a_part(cluster, h1, h2):
    applications = cluster.intent.applications
    await cluster.place("h1")
    await h1.deploy()
    assert await applications.finish_end("shop") == ()
    assert (await applications.get("shop")).hosts == {"h1"}
    await applications.end("shop")
    await settle()
    assert await applications.finish_end("shop") == ["h1"]
    seen = await overview(cluster.intent.store)
    assert "application" not in {problem.kind for problem in seen.verdict}
    await h1.remove()
    assert (await applications.finish_end("shop"), await applications.list()) == ([], [])


@pytest.mark.ci
@on_servers
async def test_a_new_placement_cancels_the_end(cluster, h1, h2):
    await cluster.place("h1")
    await cluster.intent.applications.end("shop")
    ended = await cluster.intent.applications.get("shop")
    await cluster.place("h2")
    by_the_last_release = replace(await cluster.intent.applications.get("shop"), ended_at=ended.ended_at)
    await cluster.intent.applications.change("shop", lambda _: by_the_last_release)
    await cluster.intent.applications.finish_end("shop")
    assert (await cluster.intent.applications.get("shop")).hosts == {"h2"}
