"""Rules that are suggested from the traffic of a Compose project pass that traffic, and nothing else."""

import re
import socket
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import product
from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml
from tests.lab.conftest import lab_name
from tests.lab.docker.conftest import create_network
from tests.lab.docker.containers import address, start, taking
from tests.lab.host_uplink.conftest import plait, soon
from tests.lab.host_uplink.servers import MOMENT_S, PATIENCE_S, ask, serving
from tests.support.internet import Internet, resolve, upstream_of

from plait.features.suggest.recording import Recording, decoded
from plait.lab import netns
from plait.lab.engine import start_engines
from plait.lab.host import LabHost, plait_command
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow

NAMES = ("proxy", "web", "db", "cache", "visitor")
PORTS = (79, 80, 81, 443, 5432, 40000)
API = "api.example.com"
USED = [
    ("proxy", "web", 80, None),
    ("web", "db", 5432, None),
    ("web", "cache", 81, b"?"),
    ("web", "far", 443, None),
]
"""Sender, receiver, port, and the datagram unless it is TCP."""
ALL = {each for each in product(NAMES, (*NAMES, "far"), PORTS, (None, b"?")) if each[0] != each[1]}
SERVICE = "{image: lab, pull_policy: never, stop_signal: SIGKILL, command: [sleep, '600'], ports: [%s]}"


@pytest.fixture
def lab() -> Iterator[Lab]:
    """A lab of its own, because the test restarts the store."""
    with Lab.up(lab_name(), hosts=1, provider=True, cluster=True) as lab, (dns := Internet()).serving(lab):
        dns.records = {each: [f"{each}. A {FAR_V4}"] for each in (API, "other.example.com")}
        start_agent(lab)
        yield lab


def start_agent(lab: Lab) -> None:
    lab.start_agents(docker=True, dns_upstreams=upstream_of(lab))


class Shop:
    """The running containers, each with servers at all `PORTS`."""

    def __init__(self, lab: Lab, engine, stack: ExitStack) -> None:
        self._lab, namespaces = lab, engine.namespaces()
        self._inside = {each: namespaces[f"shop-{each}-1"] for each in NAMES}
        self._at = {each: address(engine, f"shop-{each}-1", "shop_default") for each in NAMES} | {
            "far": FAR_V4
        }
        for name, namespace in (*self._inside.items(), ("far", lab.provider.far)):
            stack.enter_context(serving(namespace, name, *PORTS))

    def resolve(self, name: str) -> str:
        return resolve(SimpleNamespace(namespace=self._inside["web"]), name)

    def wait_until_up(self) -> None:
        soon(self._lab.provider.far, self._lab.host("h1").address, 8080)
        wait_until(lambda: self.resolve(API) == FAR_V4, "web resolves names outside", timeout_s=30)

    def passing(self, attempts, patience_s: float = PATIENCE_S) -> set:
        def passes(attempt) -> bool:
            sender, receiver, port, udp = attempt
            return bool(ask(self._inside[sender], self._at[receiver], port, udp=udp, patience_s=patience_s))

        assert self.resolve(API) == FAR_V4
        with ThreadPoolExecutor(20) as pool:
            return {
                each for each, is_open in zip(attempts, pool.map(passes, attempts), strict=True) if is_open
            }

    def check_rules(self) -> None:
        assert ask(self._lab.provider.far, self._lab.host("h1").address, 8080).server == "proxy"
        assert self.passing(USED) == set(USED)
        assert self.passing(ALL - set(USED), MOMENT_S) == set()
        assert self.resolve("other.example.com") == "NXDOMAIN"


@contextmanager
def recorder(host: LabHost, traffic: Path, rules: Path, *options: str) -> Iterator[subprocess.Popen]:
    command = ["env", *(f"{key}={each}" for key, each in host.env.items()), plait_command(), "suggest"]
    command = ["ip", "netns", "exec", host.namespace, *command, "--record", str(traffic), *options]
    with rules.open("w") as output, subprocess.Popen(command, stdout=output) as process:
        try:
            yield process
        finally:
            process.kill()


def test_suggested_rules_pass_recorded_traffic_and_close_all_else(lab: Lab, tmp_path: Path) -> None:
    h1 = lab.host("h1")
    engine = start_engines([h1])["h1"]
    file, traffic, rules = (tmp_path / each for each in ("compose.yaml", "shop.traffic", "rules.yaml"))
    services = (f"  {each}: {SERVICE % ('8080:80' if each == 'proxy' else '')}\n" for each in NAMES)
    file.write_text(
        f"services:\n{''.join(services)}networks:\n  default: {{driver: plait, ipam: {{driver: plait}}}}"
    )

    def up(stack: ExitStack, *options: str) -> Shop:
        engine.compose("-p", "shop", "-f", str(file), "up", "--detach", *options)
        (shop := Shop(lab, engine, stack)).wait_until_up()
        return shop

    def recorded() -> Recording:
        return decoded(traffic.read_bytes(), traffic.name)

    def record(attempt) -> None:
        def is_recorded() -> bool:
            assert shop.passing([attempt])
            return traffic.exists() and any(
                each.edge.ports[0] == attempt[2] for each in recorded().connections
            )

        wait_until(is_recorded, f"{attempt} is recorded", timeout_s=60, every_s=0.5)

    with ExitStack() as stack:
        shop = up(stack)
        assert shop.passing(ALL) == ALL
        with recorder(h1, traffic, rules):
            record(USED[0])
        with recorder(h1, traffic, rules) as process:
            record(USED[1])
            h1.kill_agent()
            start_agent(lab)
            record(USED[2])
            lab.storage.stop()
            wait_until(lambda: h1.ask("status")["components"]["store"] != "ok", "the agent has no store")
            lab.storage.start()
            lab.wait_ready("h1")
            record(USED[3])
            shop.wait_until_up()
            process.terminate()
            assert process.wait(60) == 0
        assert f"domain: {API}" in rules.read_text()
        assert "missed: host h1 did not report" in rules.read_text()
        assert "0 of 5 kinds" in plait(h1, "diff", "-f", str(rules), "--traffic", str(traffic), status=3)
        plait(h1, "apply", "-f", str(rules), "--wait")
        shop.check_rules()
        wait_until(lambda: not lab.differences(), "all flows equal a fresh compile")
    with ExitStack() as stack:
        up(stack, "--force-recreate").check_rules()


def test_drops_of_a_job_on_another_host_show_in_the_status_and_get_rules(tmp_path: Path) -> None:
    with Lab.up(lab_name(), hosts=2, provider=True, cluster=True) as lab, ExitStack() as stack:
        stack.enter_context((dns := Internet()).serving(lab))
        dns.records = {API: [f"{API}. A {FAR_V4}"]}
        start_agent(lab)
        h1, rules = lab.host("h1"), tmp_path / "rules.yaml"
        one, two = start_engines([h1, lab.host("h2")]).values()
        for engine in (one, two):
            create_network("web", engine)
        plait(h1, "group", "create", "db", "--isolated", "--egress=deny", "--container=shop/db")

        def run(engine, project: str, service: str) -> Path:
            labels = (
                f"--label=com.docker.compose.project={project}",
                f"--label=com.docker.compose.service={service}",
            )
            start(engine, "web", service, *labels, "--label=com.docker.compose.container-number=1")
            return engine.namespaces()[service]

        db, job, stranger = run(one, "shop", "db"), run(two, "shop", "migrate"), run(two, "blog", "app")
        stack.enter_context(serving(db, "db", 5432, 22))
        stack.enter_context(serving(lab.provider.far, "far", 443))
        at = address(one, "db", "web")

        def drops() -> list[str]:
            return re.findall("dropped at .* UTC: (.*?):", plait(h1, "status", "--wait=30"))

        def try_both() -> list[str]:
            assert not any(ask(client, at, 5432, patience_s=MOMENT_S) for client in (stranger, job))
            return drops()

        wait_until(try_both, "the status has the drop", timeout_s=60)
        two.docker("rm", "--force", "migrate")
        assert drops() == ["shop/migrate -> shop/db tcp 5432"]
        rules.write_text(
            h1.run(
                "env",
                *(f"{key}={value}" for key, value in h1.env.items()),
                plait_command(),
                "suggest",
                "--drops",
            )
        )
        plait(h1, "apply", "-f", str(rules), "--wait")
        assert drops() == []
        soon(job := run(two, "shop", "migrate"), at, 5432)
        assert not ask(job, at, 22, patience_s=MOMENT_S)
        assert not ask(stranger, at, 5432, patience_s=MOMENT_S)

        assert resolve(SimpleNamespace(namespace=db), API) == "NXDOMAIN"
        expected = {"shop/migrate -> shop/db tcp 22", f"shop/db -> DNS query for {API}"}
        wait_until(lambda: set(drops()) == expected, "the status has the name", timeout_s=60)
        traffic = tmp_path / "shop.traffic"

        def is_refusal_recorded() -> bool:
            assert resolve(SimpleNamespace(namespace=db), API) == "NXDOMAIN"
            connections = decoded(traffic.read_bytes(), "").connections if traffic.exists() else ()
            return any(connection.edge.destination.name == API for connection in connections)

        with recorder(h1, traffic, rules, "--drops", "--compose=shop") as process:
            wait_until(is_refusal_recorded, "the refusal is recorded", timeout_s=60, every_s=0.5)
            process.terminate()
            assert process.wait(60) == 0
        assert API not in plait(h1, "suggest", "--traffic", str(traffic))
        plait(h1, "apply", "-f", str(rules), "--wait")
        wait_until(lambda: resolve(SimpleNamespace(namespace=db), API) == FAR_V4, "db resolves the name")
        soon(db, FAR_V4, 443)
        wait_until(lambda: not lab.differences(), "all flows equal a fresh compile")


def test_idle_connections_from_before_the_recording_get_their_rules(lab: Lab) -> None:
    h1 = lab.host("h1")
    engine = start_engines([h1])["h1"]
    create_network("web", engine)
    start(engine, "web", "cache", "--label=plait.service=queue:80:40000")
    start(engine, "web", "worker")
    wait_until(lambda: taking(lab, "queue"), "the service has its backend")
    service, inside = lab.frontend.run(lambda it: it.services.get("queue")).ips[0], engine.namespaces()
    # A lab's Docker has its own /run, so the agent needs another path to each namespace.
    wait_until(lambda: "worker" in plait(h1, "port", "list"), "the store has both")
    assert "whose sockets can't be read: 2" in plait(h1, "suggest", "--for=1s")
    for name, path in inside.items():
        lab.frontend.run(lambda it, name=name, path=path: it.ports.set(name, namespace=str(path)))
    with ExitStack() as stack:
        for server, port, to in (
            (inside["cache"], 40000, (service, 80)),
            (lab.provider.far, 443, (FAR_V4, 443)),
        ):
            with serving(server, "server", port):
                soon(inside["worker"], *to)
            stack.enter_context(netns.inside(server, partial(socket.create_server, ("", port))))
            stack.enter_context(netns.inside(inside["worker"], partial(socket.create_connection, to, 5)))
        suggested = plait(h1, "suggest", "--for=3s")
    assert "whose sockets" not in suggested
    groups = yaml.safe_load(suggested)["groups"]
    assert {
        (name, rule["direction"], rule.get("group", rule.get("cidr")), rule["port"])
        for name, group in groups.items()
        for rule in group.get("rules", ())
    } == {
        ("cache", "ingress", "worker", 40000),
        ("worker", "egress", "cache", 40000),
        ("worker", "egress", FAR_V4, 443),
    }
