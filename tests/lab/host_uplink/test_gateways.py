"""A container's published port in two networks, of which each may be its gateway for one IP version."""

import socket
from contextlib import ExitStack, suppress
from itertools import product

import pytest
from tests.lab.docker.conftest import create_network
from tests.lab.docker.containers import problems
from tests.lab.host_uplink.edge import Stage

from plait.frontends.engines.options import HOST_BINDING
from plait.intent.external.publishing import PortNumber
from plait.lab.errors import CommandError
from plait.lab.waiting import WaitedInVain, wait_until
from plait.net.devices.namespaces import inside

PORT = 8101
_OPTIONS = {"4": (), "6": ("--ipv6", "--ipv4=false"), "46": ("--ipv6",)}
_DRIVERS = list(product(("bridge", "plait"), repeat=2))
"""Two bridges are the judge."""


def major(stage: Stage) -> int:
    return int(stage.engine.ask("GET", "/version")["Version"].partition(".")[0])


def create(stage: Stage, name: str, driver: str, versions: str, *options: str) -> None:
    if driver == "plait":
        create_network(name, *_OPTIONS[versions], *options, stage.engine)
    else:
        stage.engine.docker("network", "create", *_OPTIONS[versions], *options, name)


def arrivals(stage: Stage, port: int = PORT) -> dict[int, str]:
    """Return the network at whose address a far client's connection arrives, by the client's IP version."""
    engine, found = stage.engine, {}
    joined = engine.ask("GET", "/containers/web/json")["NetworkSettings"]["Networks"]
    names = {at[key]: name for name, at in joined.items() for key in ("IPAddress", "GlobalIPv6Address")}
    with inside(
        engine.namespaces()["web"],
        lambda: socket.create_server(("::", 80), family=socket.AF_INET6, dualstack_ipv6=True),
    ) as server:
        server.settimeout(1)
        for version, address in ((4, stage.host.address), (6, stage.lab.settings.public_v6(1))):
            with (
                suppress(OSError),
                inside(stage.far, lambda at=address: socket.create_connection((at, port), timeout=1)),
                server.accept()[0] as connection,
            ):
                found[version] = names[connection.getsockname()[0].removeprefix("::ffff:")]
    return found


def expect(stage: Stage, wanted: dict[int, str], step: str) -> None:
    try:
        wait_until(lambda: wanted.items() <= arrivals(stage).items(), step, timeout_s=10)
    except WaitedInVain:
        pytest.fail(f"after {step}: {arrivals(stage)} instead of {wanted}; {problems(stage.lab, 'h1')}")
    wait_until(lambda: problems(stage.lab, "h1") == "ok", f"the container has no problem after {step}")


@pytest.mark.slow
@pytest.mark.parametrize("drivers", _DRIVERS, ids="-".join)
@pytest.mark.parametrize(
    ("versions", "priority", "wanted"),
    [
        (("4", "6"), 0, {4: "a", 6: "b"}),
        (("6", "4"), 0, {4: "b", 6: "a"}),
        (("4", "46"), -1, {4: "a", 6: "b"}),
        (("46", "4"), 1, {4: "b", 6: "a"}),
        (("6", "46"), -1, {4: "b", 6: "a"}),
        (("46", "6"), 1, {4: "a", 6: "b"}),
        (("4", "46"), 0, {4: "b", 6: "b"}),
    ],
    ids=str,
)
def test_each_gateway_publishes_its_ip_version(ours: Stage, drivers, versions, priority, wanted) -> None:
    if major(ours) < 28:
        pytest.skip("Docker before version 28 has one gateway")
    for network in zip("ab", drivers, versions, strict=True):
        create(ours, *network)
    ours.start("web", "a", f"--publish={PORT}:80")
    alone = {4: "a", 6: "a"} if "4" in versions[0] else {6: "a"}
    if major(ours) == 28 and "46" in versions:  # It prefers such a network to any priority.
        wanted = dict.fromkeys((4, 6), "ab"[versions.index("46")])
    for step, after in (
        (f"network connect --gw-priority={priority} b web", wanted),
        ("restart web", wanted),
        ("network disconnect b web", alone),
    ):
        ours.engine.docker(*step.split())
        expect(ours, after, step)


def facts(stage: Stage) -> dict[str, object]:
    """Return all that a refused connect has to leave as it is."""
    run, engine = stage.lab.frontend.run, stage.engine
    # Docker 28 and earlier keep a refused network in the container's settings, whatever its driver is.
    joined = engine.ask("GET", "/containers/web/json")["NetworkSettings"]["Networks"]
    published = run(lambda intent: intent.published.list())
    return {
        "published": {(at.public_number, at.port, listener) for at in published for listener in at.listeners},
        "ports": run(lambda intent: intent.ports.list()),
        "networks": joined if major(stage) >= 29 else joined["b"],
        "routes": engine.docker("exec", "web", "ip", "route").replace("metric 2000", "").split(),
        "names": engine.docker("exec", "web", "cat", "/etc/resolv.conf"),
        "arrivals": arrivals(stage),
        "problems": problems(stage.lab, "h1"),
    }


@pytest.mark.parametrize("refusing", [pytest.param("bridge", marks=pytest.mark.slow), "plait"])
def test_a_refused_connect_changes_nothing(ours: Stage, refusing: str) -> None:
    """Network a would become the gateway. It is refused for its address, its endpoint, and its ports."""
    engine, run = ours.engine, ours.lab.frontend.run
    create(ours, "b", "plait", "4", f"--opt={HOST_BINDING}=127.0.0.6")
    create(ours, "a", refusing, "4", "--subnet=10.77.0.0/24", f"--opt={HOST_BINDING}=127.0.0.7")
    ours.start("other", "a", "--ip=10.77.0.9")
    ours.start("rival", "b", "--publish=127.0.0.7:8104:80")
    ours.start(
        "web", "b", *(f"--publish={at}" for at in (f"0.0.0.0:{PORT}:80", f"[::]:{PORT}:80", 81, "8104:80"))
    )
    wait_until(lambda: "web" in {port.name for port in run(lambda i: i.ports.list())}, "it is inspected")
    run(lambda intent: intent.published.publish(PortNumber(8103, 80), network="host", port="web", host="h1"))
    wait_until(lambda: arrivals(ours, 8103), "the operator's port is in force")
    before = facts(ours)
    assert before["arrivals"] == {4: "b", 6: "b"}

    def refuse(reason: str, *options: str) -> None:
        with pytest.raises(CommandError, match=reason):
            engine.docker("network", "connect", *options, "a", "web")
        with suppress(WaitedInVain):
            wait_until(lambda: facts(ours) == before, "all is as before", timeout_s=10)
        assert facts(ours) == before

    refuse("(?i)address", "--ip=10.77.0.9")
    if refusing == "plait":
        refuse("missing", "--driver-opt=plait.groups=missing")
    if refusing == "bridge" and major(ours) < 29:  # Docker leaves the refused interface in the container.
        with pytest.raises(CommandError, match="8104"):
            engine.docker("network", "connect", "a", "web")
        wait_until(lambda: "lost its default route" in problems(ours.lab, "h1"), "the status has it")
    else:
        refuse("8104")
    if major(ours) < 29:
        for step in ("stop web", "network disconnect a web", "start web"):
            engine.docker(*step.split())
        expect(ours, {4: "b"}, "the remedy")
    engine.docker("rm", "--force", "rival")
    engine.docker("network", "connect", "a", "web")
    expect(ours, {4: "a"}, "a connect that succeeds")


@pytest.mark.parametrize("driver", [pytest.param("bridge", marks=pytest.mark.slow), "plait"])
def test_a_connect_and_a_disconnect_that_move_no_gateway_end_no_connection(ours: Stage, driver: str) -> None:
    """The host has a bridge with IPv6, for which Docker might have needed the port."""
    create(ours, "a", driver, "4")
    create(ours, "b", driver, "4")
    create(ours, "six", "bridge", "46", "--subnet=fd00:77::/64")
    ours.start("web", "a", f"--publish={PORT}:80")
    expect(ours, {4: "a", 6: "a"}, "the start")
    with ExitStack() as stack:
        pairs = []
        with inside(ours.engine.namespaces()["web"], lambda: socket.create_server(("", 80))) as server:
            server.settimeout(5)
            for address in (ours.host.address, ours.lab.settings.public_v6(1)):
                client = inside(ours.far, lambda at=address: socket.create_connection((at, PORT), timeout=5))
                pairs.append((stack.enter_context(client), stack.enter_context(server.accept()[0])))
        assert [carries(*pair) for pair in pairs] == [True, True]
        for step in ("connect", "disconnect"):
            ours.engine.docker("network", step, "b", "web")
            assert [carries(*pair) for pair in pairs] == [True, True], f"IPv4 and IPv6 after the {step}"
            expect(ours, {4: "a", 6: "a"}, step)
            assert [carries(*pair) for pair in pairs] == [True, True]


def carries(client: socket.socket, served: socket.socket) -> bool:
    served.settimeout(5)
    with suppress(OSError):
        served.sendall(b"x")
        client.sendall(client.recv(1))
        return served.recv(1) == b"x"
    return False
