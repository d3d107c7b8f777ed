"""Docker's bridge is the judge: a compose project means on Plait what it means there.

$PLAIT_COMPOSE_SEEDS is the number of random projects. $PLAIT_COMPOSE_FILES names a folder with more projects,
in the form of `projects.py`; these and the random ones then also run on one host.
"""

import json
import os
from contextlib import ExitStack, suppress
from functools import partial
from itertools import cycle
from pathlib import Path

import pytest
from tests.lab.docker.conftest import Engines, create_network
from tests.lab.docker.containers import SERVE, page, start
from tests.lab.docker.outage import store_as
from tests.lab.host_uplink import judge, projects
from tests.lab.host_uplink.conftest import plait
from tests.lab.host_uplink.edge import rules
from tests.lab.host_uplink.servers import ask, is_free, is_silent, serving
from tests.support.peers import reference

from plait.lab.errors import CommandError
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.waiting import WaitedInVain, wait_until

FOLDER = os.environ.get("PLAIT_COMPOSE_FILES")
FILES = sorted(Path(FOLDER).glob("*.json")) if FOLDER else []
SEEDS = range(int(os.environ.get("PLAIT_COMPOSE_SEEDS", "1")))
IS_LONG = bool(FILES) or len(SEEDS) > 1
OTHERS = [*map(projects.at_random, SEEDS), *(json.loads(each.read_text()) for each in FILES)]
PROJECTS = [projects.SHOP, *OTHERS]


def on_the_bridge(lab: Lab, project: dict, places: dict, folder: Path) -> judge.Observed:
    """Return the observation once the bridge loses no request, and all health checks have passed."""
    with judge.running(project, places, folder):
        networks = {name: each.networks for name, each in judge.containers_of(project, places).items()}
        observed = reference(
            "Docker's bridge", partial(judge.observe, lab, project, places), partial(judge.losses, networks)
        )
        # Docker 20.10 lets an internal network reach its host. Later versions don't, and neither does Plait.
        for name, service in project["services"].items():
            if all(project["networks"][each].get("internal") for each in service["networks"]):
                observed[f"{name} reaches its host"] = False
        return observed


def judged(lab: Lab, project: dict, places: dict, expected: judge.Observed) -> list[str]:
    """Return the differences that last: names and ports reach other hosts a moment after a start."""
    found: list[str] = []

    def is_equal() -> bool:
        found[:] = judge.differences(expected, judge.observe(lab, project, places))
        return not found

    with suppress(WaitedInVain):
        wait_until(is_equal, "the project means the same", timeout_s=40)
    return found


@pytest.mark.slow
@pytest.mark.parametrize("project", PROJECTS, ids=lambda each: each["name"])
def test_a_project_means_what_it_means_on_docker_s_bridge(
    lab: Lab, engines: Engines, project: dict, tmp_path: Path
) -> None:
    together = dict.fromkeys(project["services"], engines["h1"])
    spread = dict(zip(project["services"], cycle(engines.values())))
    expected = on_the_bridge(lab, project, together, tmp_path)
    runs = [(spread, False), (together, False)] if IS_LONG else [(spread, False)]
    if IS_LONG and any("dns" in each for each in project["services"].values()):
        runs.append((spread, True))
    for places, is_overridden in runs:
        ours = project if is_overridden else judge.with_stanza(project)
        with judge.running(ours, places, tmp_path, is_overridden=is_overridden):
            assert judged(lab, project, places, expected) == []
            name, before = next(iter(judge.containers_of(project, places).items()))
            before.engine.docker("restart", "--time", "0", before.shown["Id"])
            assert judge.containers_of(project, places)[name].addresses == before.addresses
            assert not IS_LONG or judged(lab, project, places, expected) == []


@pytest.mark.slow
@pytest.mark.parametrize("project", PROJECTS, ids=lambda each: each["name"])
def test_a_project_means_the_same_when_it_starts_without_the_store(
    lab: Lab, engines: Engines, project: dict, tmp_path: Path
) -> None:
    expected = on_the_bridge(lab, project, dict.fromkeys(project["services"], engines["h1"]), tmp_path)
    places = dict(zip(project["services"], cycle(engines.values())))
    with judge.running(judge.with_stanza(project), places, tmp_path), store_as("outage", lab):
        # A host holds a fixed address only once a container has had it.
        for container in judge.containers_of(project, places).values():
            container.engine.docker("restart", "--time", "0", container.shown["Id"])
        assert judged(lab, project, places, expected) == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_a_half_moved_project_is_as_open_and_as_closed_as_before(
    lab: Lab, engines: Engines, seed: int, tmp_path: Path
) -> None:
    project, closing = projects.half_moved(seed)
    bridges = {name for name, each in project["networks"].items() if "driver" in each}
    places = {
        name: engines["h1" if bridges & {*each["networks"]} else "h2"]
        for name, each in project["services"].items()
    }
    with ExitStack() as stack:
        for host in lab.hosts.values():
            # As without br_netfilter, which Docker 28 does not load: frames inside a bridge pass no rule.
            host.run("sysctl", "--ignore", "net.bridge.bridge-nf-call-iptables=0")
            stack.enter_context(rules(host, "DOCKER-USER", *closing))
        expected = on_the_bridge(lab, project, dict.fromkeys(places, engines["h1"]), tmp_path)
        with judge.running(judge.with_stanza(project), places, tmp_path):
            assert judged(lab, project, places, expected) == [], closing


def test_a_port_is_in_force_when_docker_run_returns_and_a_taken_one_is_refused_by_name(
    lab: Lab, engines: Engines
) -> None:
    engine, h1 = engines["h1"], lab.host("h1")
    create_network("web", engine)
    with serving(h1.namespace, "host", 8080), pytest.raises(CommandError) as refusal:
        start(engine, "web", "refused", "--publish", "8080:80")
    assert "port 8080/tcp of this host can't be published, because process" in str(refusal.value)
    assert f"(pid {os.getpid()}) has it" in str(refusal.value)
    engine.docker("start", "refused")
    inside = engine.namespaces()["refused"]
    with serving(inside, "web", 80), serving(lab.provider.far, "far", 7000):
        assert ask(lab.provider.far, h1.address, 8080) == ("web", FAR_V4)
        assert ask(inside, FAR_V4, 7000) == ("far", h1.address)
    with pytest.raises(CommandError, match="8080/tcp is published at this host already, for port"):
        start(engine, "web", "second", "--publish", "8080:80")

    bridged = start(engine, "bridge", "bridged", "--publish", "8081:80", command=(*SERVE, "80"))
    wait_until(lambda: page(h1.namespace, bridged), "the container on Docker's bridge serves")
    with serving(engine.namespaces()["bridged"], "bridged", 7000):
        assert is_silent(inside, bridged, 7000)
    assert page(str(inside), f"{h1.address}:8081")
    engine.docker("rm", "--force", "refused")
    wait_until(lambda: is_free(h1.namespace, 8080), "the port is free again")


def test_a_network_that_exists_stays_isolated_until_one_command(lab: Lab, engines: Engines) -> None:
    engine, h1 = engines["h1"], lab.host("h1")
    lab.network("old", "10.5.0.0/24")
    create_network("old", engine)
    with pytest.raises(CommandError, match="run 'plait host-uplink enable old'"):
        start(engine, "old", "refused", "--publish", "8080:80")
    start(engine, "old", "client")
    inside = engine.namespaces()["client"]
    with serving(lab.provider.far, "far", 7000):
        assert is_silent(inside, FAR_V4, 7000)
        plait(h1, "host-uplink", "enable", "--all")
        wait_until(lambda: not is_silent(inside, FAR_V4, 7000), "the running container gets out")
        plait(h1, "host-uplink", "disable", "old")
        wait_until(lambda: is_silent(inside, FAR_V4, 7000), "it is isolated again")
    engine.docker("rm", "--force", "client", "refused")
    engine.docker("network", "rm", "old")
    plait(h1, "network", "delete", "old", "--force")
