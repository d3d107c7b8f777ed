"""One stack on Docker's overlay and on Plait, in a swarm that is older than Plait's installation.

Without IPVS, the overlay's virtual addresses and Docker's ingress are left out; `make gate` has them.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

import pytest
from tests.lab.docker.containers import start
from tests.lab.specification.rows import version
from tests.lab.swarm.judge import (
    OVERLAY,
    PLAIT,
    STACK,
    WITH_DOCKERS_ADDRESSES,
    Facts,
    Observer,
    answering_hosts,
    resolve,
    with_drivers,
)
from tests.lab.swarm.nodes import (
    assert_serves,
    assert_well,
    install_plait,
    kill_task,
    problems,
    rented_swarm,
    start_store,
)

from plait.intent import audit
from plait.lab.errors import CommandError
from plait.lab.lab import Lab
from plait.lab.swarm import HAS_IPVS, Swarm, Task, answering_host, of_service
from plait.lab.waiting import wait_until
from plait.store import keys


@pytest.fixture(scope="module")
def swarm() -> Iterator[Swarm]:
    with rented_swarm(hosts=2, managers=1) as swarm:
        yield swarm


@pytest.fixture(scope="module", autouse=True)
def lab(swarm: Swarm) -> Lab:
    return swarm.lab


@contextmanager
def observing(swarm: Swarm) -> Iterator[Observer]:
    """Yield an observer of the stack, and of a plain container in its attachable network."""
    swarm.tasks()
    worker = swarm.engines["h2"]
    address = start(worker, "s_front", "guest", "--hostname=guest", command=("httpd", "-fh/etc", "-p9100"))
    namespace = str(worker.namespaces()["guest"])
    try:
        yield Observer(swarm, Task("guest", 1, "h2", "guest", "guest", namespace, {"s_front": address}))
    finally:
        worker.docker("rm", "--force", "guest")


@pytest.fixture(scope="module")
def overlay(swarm: Swarm) -> tuple[Facts, list[str]]:
    """The facts on the overlay, and all that Plait's installation has changed or reports."""
    swarm.deploy("s", with_drivers(STACK, OVERLAY))
    with observing(swarm) as observer:
        facts = observer.reference()
        install_plait(swarm)
        changes = observer.differences(facts)
    assert_well(swarm)
    changes += _swarm_records(swarm)
    swarm.remove("s")
    return facts, changes


@pytest.fixture(scope="module")
def stack(swarm: Swarm, overlay: object) -> None:
    swarm.deploy("s", with_drivers(STACK, PLAIT, back=WITH_DOCKERS_ADDRESSES))


def _swarm_records(swarm: Swarm) -> list[str]:
    stored = swarm.lab.frontend.run(lambda intent: intent.store.snapshot(keys.ROOT)).items
    return [key for key in stored if key.startswith((keys.ROOT + "swarm", keys.DOCKER, keys.SERVICES))]


def test_installing_plait_changes_nothing_for_a_swarm_on_overlays(overlay: tuple[Facts, list[str]]) -> None:
    facts, changes = overlay
    assert changes == []
    assert facts["s_db.1: tasks.db"] == ["s_db.1 in s_back", "s_db.2 in s_back"]
    assert (facts["s_db.1: egress"], facts["s_api.1: egress"]) == (["False"], ["True"])
    if HAS_IPVS or os.environ.get("PLAIT_LAB_DATAPATH") == "kernel":  # The gate must not leave it out.
        assert facts["ingress port 80 of s_web at h2 from outside"] == ["s_web.h1", "s_web.h2"]


@pytest.mark.usefixtures("stack")
def test_a_stack_behaves_as_on_the_overlay(swarm: Swarm, overlay: tuple[Facts, list[str]]) -> None:
    with observing(swarm) as observer:
        differences = observer.differences(overlay[0])
    if differences:
        pytest.fail("\n".join(differences))
    assert_serves(swarm)
    assert_well(swarm)


@pytest.mark.usefixtures("stack")
def test_a_renamed_container_of_a_node_has_its_new_name(swarm: Swarm) -> None:
    """Outside the swarm's networks, a node's Docker keeps the former name, so only Plait has the new one."""
    swarm.tasks()
    node = swarm.engines["h2"]
    node.docker("network", "create", "-d", "plait", "--ipam-driver=plait", "-o", "plait.network=own", "own")
    # Docker 20.10 and 28 refuse a rename in a swarm's network.
    renames_in_swarm = version(node.ask("GET", "/version")["Version"]) >= (29, 10)
    for network in ("own", "s_front") if renames_in_swarm else ("own",):
        address = start(node, network, "old")
        start(node, network, "client")
        client = str(node.namespaces()["client"])
        node.docker("rename", "old", "new")
        wait_until(partial(has_addresses, client, "new", [address]), f"{network} has the new name")
        if network == "s_front":
            wait_until(partial(has_addresses, client, "old", []), "the former name is gone")
        node.docker("rm", "--force", "new", "client")
    node.docker("network", "rm", "own")


def has_addresses(namespace: str, name: str, addresses: list[str]) -> bool:
    return resolve(namespace, name) == addresses


@pytest.mark.usefixtures("stack")
def test_a_crashed_task_is_replaced_while_the_store_is_down(swarm: Swarm) -> None:
    assert_serves(swarm)
    swarm.lab.storage.stop()
    try:
        kill_task(swarm, "s_api")
        assert_serves(swarm)
    finally:
        start_store(swarm.lab)
    assert_well(swarm)


@pytest.mark.usefixtures("stack")
def test_labels_of_a_service_filter_and_publish_its_running_tasks(swarm: Swarm) -> None:
    tasks, lab = swarm.tasks(), swarm.lab
    client, web = of_service(tasks, "s_api")[0], swarm.virtual_addresses("s_web")["s_front"]
    label = ("service", "update", "--detach", "--label-add")
    swarm.manager.docker(*label, "plait.service=site:80", "--label-add", "plait.publish=8082:80", "s_web")
    servers = {task.hostname for task in of_service(tasks, "s_web")}
    for host in lab.hosts.values():
        swarm.wait(
            lambda at=host.address: answering_hosts(lab.provider.far, at, 8082, 2) == servers, "published"
        )
    assert answering_host(client.namespace, web) in servers
    lab.frontend.run(lambda intent: intent.groups.create("guarded"))
    swarm.manager.docker(*label, "plait.groups=guarded", "s_web")
    swarm.wait(lambda: not answering_host(client.namespace, web), "the group filters the tasks")
    swarm.wait(
        lambda: "don't see traffic from Docker's ingress" in str(problems(swarm)), "status names the gap"
    )
    kept = "run 'docker service update --force s_web'"
    assert kept not in str(problems(swarm))
    swarm.manager.docker("service", "update", "--detach", "--label-rm", "plait.groups", "s_web")
    swarm.wait(lambda: kept in str(problems(swarm)), "status reports the group that the tasks keep")
    swarm.manager.docker("service", "update", "--detach", "--force", "s_web")
    swarm.wait(lambda: kept not in str(problems(swarm)), "the new tasks have no group")


@pytest.mark.usefixtures("stack")
def test_an_export_applies_unchanged_and_a_removed_stack_leaves_nothing(swarm: Swarm) -> None:
    swarm.tasks()
    file = swarm.lab.directory / "export.yaml"
    file.write_text(swarm.plait("export"))
    swarm.plait("diff", "--prune", "-f", str(file))
    with pytest.raises(CommandError, match="uses the plugin plait:swarm"):
        swarm.plait("docker", "swarm", "--undo")
    swarm.remove("s")
    swarm.wait(lambda: not _swarm_records(swarm), "the store has nothing of the swarm")
    swarm.wait(
        lambda: not swarm.lab.frontend.run(lambda intent: intent.networks.list()), "no network is left"
    )
    assert swarm.lab.frontend.run(lambda intent: audit(intent.store)) == []
    # The plugin does not hide the driver of the host's own networks.
    swarm.manager.docker("network", "create", "--driver=plait", "--ipam-driver=plait", "own")
    swarm.plait("docker", "swarm", "--undo")
    assert swarm.manager.ask("GET", "/plugins") == []
