"""Labels declare a state: a new release replaces the former one, and the status has every refusal."""

from contextlib import aclosing
from functools import partial

import pytest
from tests.lab.docker.conftest import Engines, MakeNetwork
from tests.lab.docker.containers import SERVE, page, problems, says, start, taking
from tests.lab.docker.outage import needs_store
from tests.lab.outside.ways import exit_of

from plait.diagnose.status import overview
from plait.intent import Intent
from plait.lab.engine import Engine
from plait.lab.host import plait_command
from plait.lab.image import IMAGE, PAGE
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.codec import decode
from plait.model.entities import Network, Port
from plait.store import keys
from plait.store.api import Revision


def fetches(engine: Engine, container: str, at: str) -> bool:
    return says(engine, "exec", container, "wget", "-qO-", f"http://{at}/") == PAGE.decode()


def pings(engine: Engine, container: str, address: str) -> bool:
    return "1 packets received" in says(engine, "exec", container, "ping", "-c", "1", "-W", "1", address)


@needs_store("a new service, and ports that are published at every host")
def test_a_new_release_replaces_the_ports_of_the_former_one_on_all_hosts(
    lab: Lab, engines: Engines, network: MakeNetwork, internet: Network
) -> None:
    web = network("--opt", f"plait.external={internet.name}")
    h1, h2, publish = engines["h1"], engines["h2"], "--label=plait.publish=8088:80"

    def published() -> list[int]:
        return [each.number for each in lab.frontend.run(lambda intent: intent.published.list())]

    start(h1, web, "v1", "--label=plait.service=api:80:8080", publish, command=(*SERVE, "8080"))
    outside = wait_until(lambda: exit_of(lab, "h3", internet), "h3 is outside").address(4) + ":8088"
    wait_until(lambda: page(lab.outside.far, outside), "the first release is published")

    start(h2, web, "v2", "--label=plait.service=api:80:9090", command=(*SERVE, "9090"))
    wait_until(lambda: taking(lab, "api") == {"v2"}, "the newer target port drains the older container")
    wait_until(lambda: "to 9090, not to 8080" in problems(lab, "h1"), "the older one's host says so")
    wait_until(lambda: page(lab.outside.far, outside), "the port is published while a container asks for it")
    h1.docker("rm", "--force", "v1")
    wait_until(lambda: not published(), "the port is closed when no container asks for it")
    wait_until(lambda: not page(lab.outside.far, outside), "the port does not answer")
    assert fetches(h2, "v2", "api")

    start(h1, web, "v3", "--label=plait.service=api:80:9090", publish, command=(*SERVE, "9090"))
    wait_until(published, "the third release is published")
    start(h2, web, "v4", "--label=plait.service=api2:80:8080", publish, command=(*SERVE, "8080"))
    wait_until(lambda: "published at every host already" in problems(lab, "h2"), "the status has the refusal")
    h1.docker("rm", "--force", "v3")
    h2.docker("rm", "--force", "v2")
    wait_until(lambda: problems(lab, "h2") == problems(lab, "h1") == "ok", "the refusal has ended")
    wait_until(lambda: page(lab.outside.far, outside), "the port has followed its label to the other service")


@pytest.mark.slow
def test_each_network_has_its_own_service_of_a_name(lab: Lab, engines: Engines, network: MakeNetwork) -> None:
    one, other, h1 = network(hosts=("h1",)), network(hosts=("h1",)), engines["h1"]
    start(h1, one, "first", "--label=plait.service=web:80:8080", command=(*SERVE, "8080"))
    wait_until(lambda: taking(lab, "web") == {"first"}, "the first network has its service")
    start(h1, other, "second", "--label=plait.service=web:80:9090", command=(*SERVE, "9090"))
    wait_until(lambda: taking(lab, f"web-{other}") == {"second"}, "the second network has its own")
    for container in ("first", "second"):
        wait_until(lambda container=container: fetches(h1, container, "web"), "each is found as web")
    assert problems(lab, "h1") == "ok"


@pytest.mark.slow
def test_status_names_every_label_that_is_not_in_force_and_a_lost_network(
    lab: Lab, engines: Engines, network: MakeNetwork
) -> None:
    inner, h1 = network("--internal", "--label=plait.mtu=1300", hosts=("h1",)), engines["h1"]
    cases = {
        "unchecked": (inner, "plait.health=tcp", "plait.health has no effect without a service"),
        "unreadable": (inner, "plait.service=web", "service 'web' can't be read"),
        "unpublished": (inner, "plait.publish=8080:80", "is internal"),
        "unfiltered": ("host", "plait.groups=servers", "so label plait.groups has no effect"),
    }
    for name, (at, label, reason) in cases.items():
        start(h1, at, name, f"--label={label}")
        wait_until(lambda reason=reason: reason in problems(lab, "h1"), f"the status says {reason}")
    wait_until(lambda: "label 'plait.mtu' has no effect" in problems(lab, "h1"), "a network's label is named")
    start(h1, inner, "deaf")
    h1.docker("network", "disconnect", inner, "deaf")
    wait_until(lambda: f"'docker network connect {inner} deaf'" in problems(lab, "h1"), "it has no network")
    h1.docker("rm", "--force", "deaf", *cases)
    wait_until(lambda: problems(lab, "h1") == "ok", "the problems end with their containers")


@pytest.mark.slow
@needs_store("a new service")
def test_labels_of_a_guest_apply_to_the_container_whose_network_it_shares(
    lab: Lab, engines: Engines, network: MakeNetwork
) -> None:
    web, h1 = network(hosts=("h1",)), engines["h1"]
    pod = start(h1, web, "pod")
    start(h1, web, "client")
    guest = ("run", "--detach", "--stop-signal=KILL", "--network=container:pod")
    h1.docker(*guest, "--name=server", "--label=plait.service=shop:80", IMAGE, *SERVE, "80")
    wait_until(lambda: fetches(h1, "client", "shop"), "the guest's service answers")
    h1.docker("rm", "--force", "server")
    wait_until(lambda: not taking(lab, "shop"), "the backend is removed with the guest")

    assert pings(h1, "client", pod)
    h1.docker(*guest, "--name=guarded", "--label=plait.groups=locked", IMAGE, "sleep", "600")
    wait_until(lambda: "'guarded' is closed" in problems(lab, "h1"), "the status names the guest")
    locked = lab.frontend.run(lambda intent: intent.groups.create("locked")).id
    wait_until(lambda: problems(lab, "h1") == "ok", "the group is found")
    wait_until(
        lambda: lab.frontend.run(lambda intent: intent.ports.get("pod")).groups == (locked,),
        "the store has it",
    )
    wait_until(lambda: not pings(h1, "client", pod), "the group filters the shared port")

    h1.docker("rm", "--force", "guarded", "pod", "client")
    lab.frontend.run(lambda intent: intent.groups.delete("locked"))


def test_a_container_has_its_own_groups_from_its_start_and_is_never_closed(
    lab: Lab, engines: Engines, network: MakeNetwork
) -> None:
    """A closed port would lose the container's first SYN, which is repeated a second later."""
    web, h1 = network(hosts=("h1",)), engines["h1"]
    group = lab.frontend.run(lambda intent: intent.groups.create("clients")).id
    h1.docker("create", "--network", web, "--label=plait.groups=missing", IMAGE)
    before = lab.frontend.run(lambda intent: intent.store.snapshot(keys.HOSTS)).revision
    start(h1, web, "filtered", "--label=plait.groups=clients")
    start(h1, web, "plain")
    wait_until(lambda: "plain" in lab.host("h1").run(plait_command(), "port", "list"), "both are inspected")
    for name, wanted in {"filtered": (group,), "plain": ()}.items():
        history = lab.frontend.run(partial(_history, name, before))
        assert {each.groups for each in history if each.namespace is not None} == {wanted}
    h1.docker("rm", "--force", "filtered")
    lab.frontend.run(lambda intent: intent.groups.delete("clients"))


@pytest.mark.slow
def test_a_container_has_the_group_that_names_it_from_its_start(
    lab: Lab, engines: Engines, network: MakeNetwork
) -> None:
    """The first start finds the name by a failed commit, and the second by a read."""
    web, h1 = network(hosts=("h1",)), engines["h1"]
    group = lab.frontend.run(lambda intent: intent.groups.create("named", containers=("one", "two"))).id
    before = lab.frontend.run(lambda intent: intent.store.snapshot(keys.HOSTS)).revision
    for name, wanted in {"one": (group,), "two": (group,), "other": ()}.items():
        start(h1, web, name)
        wait_until(
            lambda n=name: n in lab.host("h1").run(plait_command(), "port", "list", "-q"), "it has its name"
        )
        history = lab.frontend.run(partial(_history, name, before))
        assert {each.groups for each in history if each.namespace is not None} == {wanted}
    h1.docker("rm", "--force", "one", "two")
    lab.frontend.run(lambda intent: intent.groups.delete("named"))


async def _history(name: str, after: Revision, intent: Intent) -> list[Port]:
    """Return all versions of a port's record."""
    port = await intent.ports.get(name)
    versions: list[Port] = []
    async with aclosing(intent.store.watch(keys.port(port.network, port.id), after)) as batches:
        while port not in versions:
            versions += [decode(Port, each.value) for each in (await anext(batches)).changes if each.value]
    return versions


@pytest.mark.slow
def test_a_container_is_found_on_other_hosts_by_its_host_name_and_its_short_id(
    engines: Engines, network: MakeNetwork
) -> None:
    web, h1, h2 = network(hosts=("h1", "h2")), engines["h1"], engines["h2"]
    address = start(h1, web, "mq", "--hostname", "rabbit1")
    start(h2, web, "client")
    for name in ("rabbit1", h1.docker("ps", "--quiet")):
        look_up = ("exec", "client", "nslookup", name)
        wait_until(lambda look_up=look_up: address in says(h2, *look_up), f"{name} is found")


@pytest.mark.slow
def test_status_says_that_labels_are_not_followed_while_docker_does_not_answer(
    lab: Lab, engines: Engines, network: MakeNetwork
) -> None:
    start(engines["h1"], network(hosts=("h1",)), "running")
    host = lab.host("h1")

    def is_reported() -> bool:
        verdict = lab.frontend.run(lambda intent: overview(intent.store)).verdict
        return any(each.name == "h1" and "Docker does not answer" in each.text for each in verdict)

    hidden = host.docker_socket.rename(host.docker_socket.with_name("hidden.sock"))
    try:
        host.kill_agent()
        host.start_agent(docker=True)
        wait_until(is_reported, "the silent Docker is reported", timeout_s=60, every_s=0.2)
    finally:
        hidden.rename(host.docker_socket)
    wait_until(lambda: not is_reported(), "Docker is followed again", timeout_s=60, every_s=0.2)
    lab.wait_ready("h1")
