"""A container as the function of a service chain."""

import pytest
from tests.lab.docker.conftest import Engines, MakeNetwork
from tests.lab.docker.containers import says, start
from tests.lab.docker.outage import needs_store

from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until


@pytest.mark.slow
@needs_store("functions")
def test_a_container_keeps_its_place_in_a_function_when_it_restarts_or_moves(
    lab: Lab, engines: Engines, network: MakeNetwork
) -> None:
    one, two = (network("--internal", hosts=("h1", "h2")) for _ in range(2))
    h1, h2 = engines["h1"], engines["h2"]

    def plait(command: str) -> str:
        return h1.host.run(plait_command(), *command.split())

    def run_firewall(engine) -> None:
        start(engine, one, "fw", "--cap-add=NET_ADMIN")
        engine.docker("network", "connect", two, "fw")

    def port_in(name: str) -> str | None:
        ports = lab.frontend.run(lambda intent: intent.ports.list(network=name))
        return next((each.id for each in ports if each.container_name == "fw"), None)

    def ping() -> str:
        return says(h1, "exec", "web", "ping", "-c", "1", "-W", "1", db)

    def passes_once_it_bridges(engine) -> None:
        wait_until(lambda: not ping(), "the chain holds the packets")
        bridge = "ip link add br type bridge; for end in eth0 eth1; do ip link set $end master br; done"
        engine.docker("exec", "fw", "sh", "-ec", f"{bridge}; ip link set br up")
        wait_until(ping, "the packets pass the container", timeout_s=60)

    plait("router create inner")
    for each in (one, two):
        plait(f"network set {each} --no-internal")
        plait(f"router interface add inner --network {each}")
    for name in ("web", "db"):
        plait(f"group create {name} --ingress allow")
        db = start(h1, one, name, f"--label=plait.groups={name}")
    run_firewall(h1)
    wait_until(lambda: port_in(one) and port_in(two) and ping(), "the store has the container's name")
    plait(f"function create fw --member {port_in(one)}:{port_in(two)}")
    plait("chain create inspect --from web --to db --through fw")
    passes_once_it_bridges(h1)
    h1.docker("restart", "--time=0", "fw")
    passes_once_it_bridges(h1)
    h1.docker("rm", "--force", "fw")
    plait("function set fw --on-failure drop")
    run_firewall(h2)
    passes_once_it_bridges(h2)
    plait("function set fw --no-member")
    assert lab.frontend.run(lambda intent: intent.functions.get("fw")).containers == ()
    h1.docker("rm", "--force", "web", "db")
    for each in (
        "chain delete inspect",
        "function delete fw",
        "group delete web db",
        "router delete inner --force",
    ):
        plait(each)
