"""Labels leave their host only for a Traefik that has asked, and lead only to their own host's containers."""

import asyncio
import re
import select
import socket
from dataclasses import replace
from pathlib import Path

import pytest
from tests.support.ports import free_port
from tests.unit.docker.server import Server, on_server
from tests.unit.docker.test_traefik_settings import ENDPOINT, traefik_process

from plait.docker.traefik import provider, settings
from plait.model.cluster.grants import Confinement
from plait.model.codec import encode
from plait.model.engines.traefik import TraefikLabels, TraefikOffer, TraefikReport
from plait.model.entities import Endpoint, Network, Port
from plait.model.view.records import Attachment, Change
from plait.net.docker.engine import DockerEngine
from plait.store import keys
from plait.store.api import Put
from plait.store.reads import read_below

LABELS = {"traefik.enable": "true", "traefik.http.middlewares.auth.basicauth.users": "ann:secret"}
OF_BLOG = TraefikLabels.of("blog", LABELS, [80])
BLOG_URL = "http://10.1.0.29:80"


@pytest.fixture(autouse=True)
def listeners(monkeypatch) -> dict[str, socket.socket]:
    """The provider's sockets by the names of their namespaces. They are opened in the test's namespace."""
    opened = {}

    def inside(namespace, open_socket):
        opened[namespace.name] = open_socket()
        return opened[namespace.name]

    async def without_thread(work):
        return work()

    monkeypatch.setattr(provider, "inside", inside)
    monkeypatch.setattr(provider, "to_its_end", without_thread)
    monkeypatch.setattr(provider.dockerd, "running", lambda shared: None)
    return opened


@pytest.fixture(autouse=True)
def process(monkeypatch, tmp_path) -> Path:
    """Traefik's folder in /proc. Its namespace ends with the file `ns/net`."""
    monkeypatch.setattr(settings, "PROCESSES", tmp_path)
    monkeypatch.setattr(provider, "_path_of", lambda place: linked(tmp_path / Path(place.namespace).name))
    folder = traefik_process(tmp_path)

    def linked(namespace: Path) -> Path:
        if not namespace.is_symlink():
            namespace.symlink_to(folder / "ns/net")
        return namespace

    return folder


def add_provider(server: Server) -> asyncio.Task:
    server.add(provider.TraefikProvider(server.site, server.agent.plugin._reconciler))
    return server.agent.tasks[-1]


async def provide(server: Server) -> Network:
    """Start the provider, and return the network front."""
    add_provider(server)
    return await server.add_network("front", "10.1.0.0/27")


async def report(server: Server, host: str, **fields) -> None:
    await server.intent.store.commit([], [Put(keys.traefik(host), encode(TraefikReport(**fields)))])
    await server.settle()


async def shared(server: Server) -> list[tuple[str, ...]]:
    """Return the networks of each offer in this host's report."""
    reports = await read_below(server.intent.store, TraefikReport, keys.traefik("h1"))
    return [offer.networks for own in reports for offer in own.offers]


async def start_traefik(server: Server) -> int:
    await server.run("traefik", "front", labels={"plait.traefik": str(port := free_port())})
    return port


def announce_blog(server: Server, network: Network, *names: str) -> None:
    blog = Endpoint(
        network=network.id, port="blog", mac="02:00:00:00:00:29", host="h2", ips=("10.1.0.29",), names=names
    )
    server.agent.engine.change([Change(Endpoint, "blog", blog)])


async def fetch(server: Server, port: int, method: str = "GET") -> str:
    for number, own in enumerate(server.agent.engine.view.all(Port), 1):  # The model has no switch.
        server.agent.engine.change([Change(Attachment, own.id, Attachment(port=own.id, ofport=number))])
    with socket.create_connection(("127.0.0.1", port)) as client:
        client.sendall(f"{method} / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n".encode())
        answer = b""
        # Virtual time would jump to the server's timeout if this task waited for the socket.
        while True:
            await server.settle(0.01)
            if select.select([client], [], [], 0.001)[0]:
                if not (portion := client.recv(1 << 16)):
                    return answer.decode()
                answer += portion


@on_server
async def test_labels_leave_their_host_only_for_a_network_in_which_a_traefik_asks(server):
    front, back = await provide(server), await server.add_network("back", "10.2.0.0/27")
    await report(server, "h2", networks=(front.id,))
    await server.run("web", "back", labels=LABELS)
    assert await shared(server) == []
    await report(server, "h2", networks=(front.id, back.id))
    assert await shared(server) == [(back.id,)]
    await report(server, "h2")
    assert await shared(server) == []


@pytest.mark.parametrize("chosen", ["back", "plain"])
@on_server
async def test_labels_stay_on_their_host_if_they_choose_another_network(server, chosen):
    await report(server, "h2", networks=((await provide(server)).id,))
    await server.add_network("back", "10.2.0.0/27")
    await server.docker.add_network("plain", "172.20.0.0/27")
    web = await server.run("web", "front", chosen, labels=LABELS | {"traefik.docker.network": chosen})
    assert (web.state, await shared(server)) == ("running", [])


@on_server
async def test_labels_that_exceed_a_report_are_left_out_and_reported(server, monkeypatch):
    monkeypatch.setattr(provider, "_REPORT_BYTES", 10)
    await report(server, "h2", networks=((await provide(server)).id,))
    await server.run("web", "front", labels=LABELS)
    assert await shared(server) == []
    assert "more than 10 bytes" in server.status()


@on_server
async def test_routes_are_only_read_and_only_at_the_loopback_of_a_running_traefik(server, listeners, process):
    await provide(server)
    await server.run("web", "front", labels=LABELS)
    port = await start_traefik(server)
    _, traefik = server.docker.containers.values()
    ((namespace, listener),) = listeners.items()
    assert (namespace, listener.getsockname()) == (Path(traefik.sandbox).name, ("127.0.0.1", port))
    assert server.status() == "ok"
    assert (await fetch(server, port, "DELETE")).startswith("HTTP/1.1 405")
    await server.docker.stop(traefik)
    await server.settle()
    (process / "ns/net").unlink()
    await server.settle(3)
    assert listener.fileno() == -1


@on_server
async def test_a_controller_opens_no_socket_for_a_host_without_an_agent(server, listeners):
    site = replace(server.site, has_agent=False)
    server.add(provider.TraefikProvider(site, server.agent.plugin._reconciler))
    await server.add_network("front", "10.1.0.0/27")
    await start_traefik(server)
    assert not listeners
    assert "has no agent" in server.status()


@pytest.mark.parametrize(("author", "is_routed"), [("h2", True), ("h3", False)])
@on_server
async def test_a_hosts_labels_lead_only_to_its_own_endpoints_and_need_no_store(server, author, is_routed):
    front, port = await provide(server), await start_traefik(server)
    await report(server, author, offers=(TraefikOffer(OF_BLOG.alias, (front.id,), OF_BLOG),))
    server.agent.link.lose()
    announce_blog(server, front, OF_BLOG.alias)
    assert (BLOG_URL in await fetch(server, port)) == is_routed


@pytest.mark.parametrize(("alias", "is_routed"), [(OF_BLOG.alias, True), ("blog", False)])
@on_server
async def test_a_confined_hosts_labels_count_only_under_their_digest(server, alias, is_routed):
    front, port = await provide(server), await start_traefik(server)
    await report(server, "h2", offers=(TraefikOffer(alias, (front.id,), OF_BLOG),))
    announce_blog(server, front, alias)
    assert BLOG_URL in await fetch(server, port)
    server.agent.engine.change([Change(Confinement, "h2", Confinement(host="h2"))])
    assert (BLOG_URL in await fetch(server, port)) == is_routed


@on_server
async def test_served_labels_outlast_their_report_but_not_their_containers_alias(server):
    front, port = await provide(server), await start_traefik(server)
    await report(server, "h2", offers=(TraefikOffer(OF_BLOG.alias, (front.id,), OF_BLOG),))
    announce_blog(server, front, OF_BLOG.alias)
    await fetch(server, port)
    await report(server, "h2")
    assert BLOG_URL in await fetch(server, port)
    announce_blog(server, front)
    answer = await fetch(server, port)
    assert answer.startswith("HTTP/1.1 200")
    assert "secret" not in answer


@on_server
async def test_labels_leave_the_store_with_their_last_container(server):
    await report(server, "h2", networks=((await provide(server)).id,))
    web = await server.run("web", "front", labels=LABELS)
    assert await shared(server)
    await server.docker.stop(web, remove=True)
    await server.settle()
    assert await shared(server) == []


@on_server
async def test_successors_take_over_from_a_dead_traefik_and_a_dead_container_with_labels(server):
    front = await provide(server)
    await start_traefik(server)
    await report(server, "h2", networks=(front.id,))
    await server.run("web", "front", labels=LABELS)
    server.docker.containers.clear()
    server.docker.hang(await server.run("hung", "front"))
    await server.agent.own.sync()
    server.restart_agent()
    add_provider(server)
    await server.agent.remembered
    port = await start_traefik(server)  # The model's containers share one namespace, so this is another.
    web = await server.run("web", "front", labels={"traefik.enable": "true"})
    answer = await fetch(server, port)
    assert re.findall(r"http://([\d.]+):80", answer) == [web.endpoints["front"]["IPAddress"]]
    assert "secret" not in answer
    assert (await shared(server), server.status()) == ([(front.id,)], "ok")


@on_server
async def test_a_traefik_asks_only_for_the_labels_of_its_own_networks(server):
    front = await provide(server)
    await server.add_network("back", "10.2.0.0/27")
    await start_traefik(server)
    assert await read_below(server.intent.store, TraefikReport, keys.traefik("h1")) == [
        TraefikReport(networks=(front.id,))
    ]


def constrain(process: Path, text: str = "!Label(`zone`,`private`)") -> None:
    (process / "cmdline").write_text(f"traefik\0{ENDPOINT}\0--providers.docker.constraints={text}\0")


@on_server
async def test_constraints_select_this_hosts_containers_and_ask_for_only_their_labels(server, process):
    constrain(process)
    await provide(server)
    port = await start_traefik(server)
    await server.run("shop", "front", labels=LABELS | {"token": "hidden"})
    await server.run("admin", "front", labels=LABELS | {"zone": "private"})
    answer = await fetch(server, port)
    assert ("shop" in answer, "admin" in answer, server.status()) == (True, False, "ok")
    await server.settle()
    (own,) = await read_below(server.intent.store, TraefikReport, keys.traefik("h1"))
    assert (own.tested, {offer.tested for offer in own.offers}) == (
        ("zone",),
        {(("zone", ""),), (("zone", "private"),)},
    )


@on_server
async def test_a_container_whose_tested_labels_have_not_arrived_has_no_routes(server, process):
    constrain(process)
    front, port = await provide(server), await start_traefik(server)
    public, former, recreated = (("zone", "public"),), "a" * 12, "b" * 12
    await report(server, "h2", offers=(TraefikOffer(OF_BLOG.alias, (front.id,), OF_BLOG, public, former),))
    announce_blog(server, front, OF_BLOG.alias, former)
    assert BLOG_URL in await fetch(server, port)
    announce_blog(server, front, OF_BLOG.alias, recreated)
    assert BLOG_URL not in await fetch(server, port)
    assert "h2 has not shared its label zone" in server.status()


@on_server
async def test_constraints_that_cannot_be_read_give_no_routes_and_a_fault(server, process):
    constrain(process, "Tag(`public`)")
    await provide(server)
    await server.run("shop", "front", labels=LABELS)
    answer = await fetch(server, await start_traefik(server))
    assert (answer[:12], answer[-4:]) == ("HTTP/1.1 200", "\r\n{}")
    assert "its constraints can't be read at 'Tag(" in server.status()


@pytest.mark.parametrize(
    ("version", "is_known"), [("", False), (":2.9", False), (":v3.6.24", False), (":3.7", True)]
)
@on_server
async def test_an_option_of_a_later_traefik_costs_only_its_containers_routes(server, version, is_known):
    await provide(server)
    await server.run("traefik", "front", labels={"plait.traefik": f"{(port := free_port())}{version}"})
    await server.run("wiki", "front", labels=LABELS)
    await server.run(
        "newer", "front", labels=LABELS | {"traefik.http.middlewares.d.forwardauth.authSigninURL": "a"}
    )
    answer = await fetch(server, port)
    assert ("wiki" in answer, "newer" in answer) == (True, is_known)
    assert ("authSigninURL needs Traefik 3.7.0" in server.status()) != is_known
    assert ("before 2.11" in server.status()) == (version == ":2.9")


@pytest.mark.parametrize("agent", ["runs", "is stopping", "has restarted"])
@on_server
async def test_a_traefik_that_has_left_plaits_networks_gets_an_answer_without_routes(server, agent):
    task = add_provider(server)
    await server.add_network("front", "10.1.0.0/27")
    port = await start_traefik(server)
    (traefik,) = server.docker.containers.values()
    await server.run("shop", "front", labels=LABELS)
    assert "shop" in await fetch(server, port)
    await DockerEngine.at("docker.sock").disconnect("front", traefik.id)
    await server.settle()
    if agent != "runs":
        server.agent.tasks.remove(task)
        task.cancel()
    if agent == "has restarted":
        await server.settle(10)
        add_provider(server)
    await server.settle()
    answer = await fetch(server, port)
    assert (answer[:12], answer[-4:]) == ("HTTP/1.1 200", "\r\n{}")


@on_server
async def test_a_restarted_agent_keeps_the_constraints_with_which_traefik_has_started(server, process):
    constrain(process)
    task = add_provider(server)
    await server.add_network("front", "10.1.0.0/27")
    port = await start_traefik(server)
    await server.run("admin", "front", labels=LABELS | {"zone": "private"})
    await fetch(server, port)
    server.agent.tasks.remove(task)
    task.cancel()
    await server.settle()
    constrain(process, "")
    add_provider(server)
    await server.settle()
    assert "admin" not in await fetch(server, port)
