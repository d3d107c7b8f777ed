"""Containers run on, start and stop while their hosts have different versions."""

import signal
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial

import pytest
from dns.message import ShortHeader
from tests.earlier import unpack
from tests.lab.conftest import lab_name
from tests.lab.container_names.conftest import Stub
from tests.lab.docker.conftest import create_network
from tests.lab.docker.containers import SERVE, address, page, says, start, status, taking
from tests.lab.docker.test_identity import ROUTES, rebuild
from tests.lab.upgrade.test_rolling import PATIENCE_S, RELEASED, THIS
from tests.releases.replay import LAST_RELEASE

from plait.agent.api.calls import CallFailed
from plait.intent import audit
from plait.lab.engine import start_engines
from plait.lab.errors import CommandError
from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.storage import wait_served
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def lab():
    with Lab.up(lab_name(), hosts=2, store="etcd", provider=True, encryption=True) as lab:
        yield lab


def launch_agent(lab, name, version):
    with pytest.MonkeyPatch.context() as patched:
        patched.setenv("PYTHONPATH", str(version))
        lab.host(name).start_agent(docker=True, reach="watch,gossip", lease_ttl_s=60)


def start_agent(lab, name, version):
    launch_agent(lab, name, version)
    lab.wait_ready(name, timeout_s=PATIENCE_S)


def deploy(lab, engines, host):
    """Replace a host's backend, and wait until it is reached from everywhere."""
    name = f"shop-{host}"
    says(engines[host], "rm", "--force", name)
    start(engines[host], "web", name, "--label=plait.service=shop:80", "-p8080:80", command=(*SERVE, "80"))
    wait_until(lambda: name in taking(lab, "shop"), f"{name} is a backend")
    wait_until(lambda: page(lab.provider.far, f"{lab.host(host).address}:8080"), f"{name} is published")
    for target in (name, "shop"):
        fetch = ("busybox", "timeout", "2", "wget", "-qO-", target)
        wait_until(
            lambda fetch=fetch: all(
                says(engine, "exec", f"old-{at}", *fetch) for at, engine in engines.items()
            ),
            f"both hosts reach {target}",
        )


@pytest.mark.parametrize("commit", RELEASED)
def test_containers_keep_their_ports_through_an_upgrade_and_back(lab, tmp_path, commit):
    released = unpack(commit, tmp_path)
    for name in lab.hosts:
        start_agent(lab, name, released)
    for line in ("host-uplink enable", "group create jail"):
        lab.host("h1").run("env", f"PYTHONPATH={released}", plait_command(), *line.split())
    engines = start_engines(lab.hosts.values())
    for name, engine in engines.items():
        create_network("web", engine)
        start(engine, "web", f"old-{name}")
    jailed = start(engines["h1"], "web", "jailed", "--label=plait.groups=jail")
    for name in engines:
        deploy(lab, engines, name)

    def lasting():
        ports = lab.frontend.run(lambda intent: intent.ports.list())
        return {port.name: (port.id, port.ips, port.groups) for port in ports if "shop" not in port.name}

    before, client = lasting(), str(engines["h2"].namespaces()["old-h2"])
    assert before.keys() == {"old-h1", "old-h2", "jailed"}
    for name, version in (("h1", THIS), ("h2", THIS), ("h1", released), ("h2", released)):
        pinger = Pinger(client, [address(engines["h1"], "old-h1", "web")], interval_s=0.02).start()
        lab.host(name).kill_agent(signal.SIGTERM)
        start_agent(lab, name, version)
        if (name, version) == ("h1", THIS):
            lab.host(name).run(plait_command(), "host-uplink", "set", "--routed")
            own = partial(page, lab.host(name).namespace, address(engines[name], "shop-h1", "web"))
            wait_until(own, "the upgraded host reaches its container")
        assert pinger.wait_answered(20)
        assert pinger.stop(wait_s=10).lost == 0
        for host in engines:
            deploy(lab, engines, host)
        assert lasting() == before
        assert not says(engines["h2"], "exec", "old-h2", "ping", "-c", "1", "-W", "1", jailed)
        lab.wait_ready(*lab.hosts)
        assert lab.frontend.run(lambda intent: audit(intent.store)) == []


@contextmanager
def looking_up(stub, name, expected):
    """Look a name up by UDP and TCP during the block. Each lookup has two attempts, as with glibc."""
    has_ended = threading.Event()

    def look_up(kind):
        with suppress(OSError, ShortHeader):  # A resolver that ends drops the queries that it has.
            return stub(name, "A", kind)
        return stub(name, "A", kind)

    def repeat():
        while not has_ended.wait(0.02):
            assert look_up(socket.SOCK_DGRAM) == look_up(socket.SOCK_STREAM) == {expected}

    with ThreadPoolExecutor(1) as pool:
        lookups = pool.submit(repeat)
        try:
            yield
        finally:
            has_ended.set()
        lookups.result()


def test_containers_keep_their_dns_through_an_upgrade_and_back(lab, tmp_path):
    released = unpack(LAST_RELEASE.name, tmp_path)
    for name in lab.hosts:
        start_agent(lab, name, released)
    h1, h2 = start_engines(lab.hosts.values()).values()
    for engine in (h1, h2):
        create_network("web", engine)
    h1.docker("network", "create", "side")
    far, near, beside = start(h2, "web", "far"), start(h1, "web", "near"), start(h1, "side", "beside")
    h1.docker("network", "connect", "side", "near")
    (stub := Stub(h1, "near")).waits_for("far", far)
    for version in (THIS, released, THIS):
        with looking_up(stub, "near.web", near), looking_up(stub, "beside", beside):
            lab.host("h1").kill_agent(signal.SIGTERM)
            start_agent(lab, "h1", version)
            wait_until(lambda new=version == THIS: stub.has_nat() != new, "this version's rules are in force")
            stub.waits_for("far", far)


def test_containers_keep_their_images_labels_until_their_next_start(lab, tmp_path):
    released = unpack(LAST_RELEASE.name, tmp_path)
    for name in lab.hosts:
        start_agent(lab, name, released)
    engines = start_engines(lab.hosts.values())
    for engine in engines.values():
        create_network("web", engine)
    h1, images = engines["h1"], {"shop": "plait.service=front:80", "routed": ROUTES}
    (folder := tmp_path / "image").mkdir()
    for name, label in images.items():
        rebuild(h1, folder, name, f"LABEL {label}")
        h1.docker("run", "--detach", f"--name={name}", "--network=web", name, *SERVE, "80")
    wait_until(lambda: "shop" in taking(lab, "front"), "the label is in force")
    for name, label in images.items():
        rebuild(h1, folder, name, f"LABEL {label}")
    start(engines["h2"], "web", "client")
    client = str(engines["h2"].namespaces()["client"])

    def has_routes():
        return any(
            "traefik-" in alias
            for port in lab.frontend.run(lambda i: i.ports.list())
            for alias in port.aliases
        )

    wait_until(has_routes, "the other hosts find the container for Traefik")
    pinger = Pinger(client, [address(h1, "shop", "web")], interval_s=0.02).start()
    for name, expected in (("h1", "gives its containers the label"), ("h2", "from its next start on")):
        lab.host(name).kill_agent(signal.SIGTERM)
        start_agent(lab, name, THIS)
        wait_until(lambda expected=expected: status(lab).count(expected) == 2, f"the status says {expected}")
        assert "shop" in taking(lab, "front")
        assert has_routes()
    assert pinger.wait_answered(20)
    assert pinger.stop(wait_s=10).lost == 0
    with pytest.raises(CommandError, match="image 'shop' sets the label"):
        h1.docker("restart", "-t0", "shop")
    h1.docker("restart", "-t0", "routed")
    wait_until(
        lambda: "'routed' gets no routes" in status(lab) and not has_routes(), "the routes are refused"
    )
    assert "next start" not in status(lab)


@pytest.mark.parametrize("commit", RELEASED)
def test_a_replica_with_unstored_containers_passes_an_upgrade_and_back(lab, tmp_path, commit):
    released, h1 = unpack(commit, tmp_path), lab.host("h1")
    for name in lab.hosts:
        start_agent(lab, name, released)
    engines = start_engines(lab.hosts.values())
    for name, engine in engines.items():
        create_network("web", engine)
        start(engine, "web", f"old-{name}")
    wait_until(
        lambda: not any(host.ask("status")["unstored"] for host in lab.hosts.values()), "all is stored"
    )
    lab.storage.stop()

    def has_no_store():
        with suppress(CallFailed):  # The agent is starting.
            return h1.ask("status")["components"].get("store", "ok") != "ok"

    addresses = {"first": start(engines["h1"], "web", "first")}
    for name, version in (("upgraded", THIS), ("returned", released)):
        h1.kill_agent(signal.SIGTERM)
        launch_agent(lab, "h1", version)
        wait_until(has_no_store, "the agent runs without the store", timeout_s=PATIENCE_S)
        addresses[name] = start(engines["h1"], "web", name)
        for each in addresses.values():
            ping = partial(says, engines["h2"], "exec", "old-h2", "ping", "-c", "1", "-W", "1", each)
            wait_until(ping, f"h2 reaches {each}", timeout_s=PATIENCE_S)
    lab.storage.start()
    wait_served(lab.settings.store_url)

    def stored():
        return {port.name: port.ips[0] for port in lab.frontend.run(lambda intent: intent.ports.list())}

    wait_until(lambda: addresses.items() <= stored().items(), "the store has them", timeout_s=PATIENCE_S)
    assert lab.frontend.run(lambda intent: audit(intent.store)) == []


def test_a_controller_spares_the_containers_of_each_upgrade(tmp_path):
    released = unpack(LAST_RELEASE.name, tmp_path)
    with Lab.up(lab_name(), hosts=1) as lab, pytest.MonkeyPatch.context() as patched:

        def replace_controller(version):
            lab.pool.kill("c1", signal.SIGTERM)
            patched.setenv("PYTHONPATH", str(version))
            lab.pool.start_controller("c1")

        def run(name):
            h1.docker("create", f"--name={name}", "--network=web", "shop", *SERVE, "80")
            wait_until(lambda: says(h1, "start", name), "a controller serves the host", timeout_s=60)
            wait_until(lambda: name in taking(lab, "front"), "the label is in force")

        def expect_spared(*names):
            wait_until(
                lambda: status(lab).count("from its next start on") == len(names),
                "all are reported",
                timeout_s=60,
            )
            assert set(taking(lab, "front")) == set(names)

        patched.setenv("PYTHONPATH", str(released))
        lab.pool.start(docker=True)
        h1 = start_engines(lab.hosts.values())["h1"]
        create_network("web", h1)
        (folder := tmp_path / "image").mkdir()
        rebuild(h1, folder, "shop", "LABEL plait.service=front:80")
        run("first")
        replace_controller(THIS)
        expect_spared("first")
        replace_controller(released)
        run("second")
        replace_controller(THIS)
        expect_spared("first", "second")
        with pytest.raises(CommandError, match="image 'shop' sets the label"):
            h1.docker("restart", "-t0", "first")
