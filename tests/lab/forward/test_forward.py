"""`plait forward` in a cluster of two hosts that encrypt: load, changes, failures and a proxy."""

import re
import select
import shutil
import signal
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path

import pytest
from tests.lab.conftest import lab_name
from tests.lab.forward.laptop import (
    PATIENCE_S,
    Forward,
    Site,
    accepted,
    assert_transfers,
    listener_in,
    redis_in,
    running,
    site_of,
)
from tests.lab.mesh.conftest import assert_encrypted
from tests.support.certificates import own_certificate
from tests.support.traffic.capture import Capture

from plait.api.access import tokens
from plait.api.server import HEADER_TIMEOUT_S
from plait.features.forward.api import MAX_CONNECTIONS_OF_TOKEN
from plait.features.forward.records import request_key
from plait.features.forward.relay import SILENCE_S, reset_on_close
from plait.intent.services.service_spec import ServiceSpec
from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.security.policy import Protocol
from plait.model.services import Check, HealthCheck, ServicePort

pytestmark = pytest.mark.slow
PORT = 5000
_numbers = count(1)


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=2, cluster=True) as lab:
        lab.start_agents()
        lab.network("web", "10.0.0.0/24", "fd00:10::/64")
        yield lab


@pytest.fixture(scope="module")
def site(lab: Lab, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with site_of(lab, tmp_path_factory.mktemp("api")) as site:
        yield site


@pytest.fixture
def db(lab: Lab) -> Iterator[Endpoint]:
    yield (end := lab.endpoint(f"db-{next(_numbers)}", network="web", host="h2"))
    end.delete()


@contextmanager
def connection(forward: Forward, end: Endpoint) -> Iterator[tuple[socket.socket, socket.socket]]:
    """Lend both ends of a forwarded connection that has carried a byte."""
    with (
        listener_in(end, end.v4, PORT) as listener,
        forward.connect() as client,
        accepted(listener) as server,
    ):
        server.sendall(b"!")
        assert client.recv(1) == b"!"
        yield client, server


def assert_reset(*ends: socket.socket) -> None:
    for end in ends:
        with pytest.raises(ConnectionResetError):
            end.recv(1)


def assert_refuses(forward: Forward) -> None:
    """A new connection is reset, which may happen before `connect` has returned."""
    with pytest.raises(ConnectionResetError), forward.connect() as client:
        client.recv(1)


def fill(sender: socket.socket, most_bytes: int) -> int:
    """Send zeros until the path takes no more; return their number."""
    sent_bytes = 0
    while sent_bytes < most_bytes and select.select([], [sender], [], 2)[1]:
        sent_bytes += sender.send(bytes(1 << 16))
    return sent_bytes


def resident_bytes(pid: int) -> int:
    return int(re.findall(r"VmRSS:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) << 10


def test_a_host_forwards_inside_the_mesh_and_leaves_no_listener_or_record(site: Site, db: Endpoint) -> None:
    lab = site.lab
    before = [host.run("ss", "-Hltn") for host in lab.hosts.values()]
    capture = Capture.start(lab)
    with site.forward(f"{db.name}:{PORT}", on="h1") as forward, connection(forward, db) as (client, server):
        assert lab.host("h2").run("ss", "-Hltn") == before[1]
        assert lab.host("h1").run("ss", "-Hltn", f"sport != {forward.port}").split() == before[0].split()
        assert not lab.frontend.run(lambda intent: intent.store.snapshot(request_key.prefix())).items
        assert lab.differences() == {}
        assert_transfers(client, server, 200_000)
        assert_transfers(server, client, 200_000)
    assert_encrypted(lab, capture.stop())


def test_an_agent_does_not_connect_to_a_caller_outside_the_mesh(site: Site, db: Endpoint) -> None:
    lab, fabric = site.lab, site.lab.settings.fabric
    route = ["198.19.0.0/18", "via", lab.host("h2").address]
    netns.ip_batch([" ".join(["route add", *route])], namespace=fabric)
    try:
        assert "did not connect" in site.refusal(f"{db.name}:{PORT}", lab.host("h1").env)
    finally:
        netns.ip_batch([" ".join(["route del", *route])], namespace=fabric)
    assert "is outside the mesh" in lab.host("h2").agent_log.read_text()
    assert "can't be reached from this machine" in site.refusal(f"{db.name}:{PORT}", lab.host("h1").env)


@pytest.mark.parametrize("is_upload", [True, False])
def test_a_stalled_reader_stops_the_sender_and_costs_bounded_memory(
    site: Site, db: Endpoint, is_upload: bool
) -> None:
    with site.forward(f"{db.name}:{PORT}") as forward, connection(forward, db) as ends:
        sender, receiver = ends if is_upload else reversed(ends)
        pids = forward.process.pid, site.server.process.pid, site.lab.host("h2").agent.id.pid
        before = [resident_bytes(pid) for pid in pids]
        sent_bytes = fill(sender, 200 << 20)
        assert sent_bytes < 100 << 20  # The kernel's buffers of eight sockets.
        assert max(resident_bytes(pid) - was for pid, was in zip(pids, before, strict=True)) < 8 << 20
        assert_transfers(receiver, sender, 1_000_000)
        with receiver.makefile("rb") as file:
            assert file.read(sent_bytes) == bytes(sent_bytes)
        assert_transfers(sender, receiver, 30_000_000)


def test_a_token_has_many_connections_up_to_its_limit(site: Site, db: Endpoint, tmp_path: Path) -> None:
    name, token = site.token()
    with redis_in(db, tmp_path), site.forward(f"{db.name}:6379", site.laptop(token)) as forward:
        with ExitStack() as stack:
            clients = [stack.enter_context(forward.connect()) for _ in range(MAX_CONNECTIONS_OF_TOKEN)]
            for number, client in enumerate(clients):
                client.sendall(b"ECHO %03d\r\n" % number)
            assert [each.recv(99) for each in clients] == [b"$3\r\n%03d\r\n" % n for n in range(len(clients))]
            assert_refuses(forward)
            forward.reported(f"has {MAX_CONNECTIONS_OF_TOKEN} connections open")
        ends = [line["connection"]["end"] for line in site.audited(name, MAX_CONNECTIONS_OF_TOKEN + 1)]
        assert ends == ["refused", *["closed"] * MAX_CONNECTIONS_OF_TOKEN]
        assert forward.redis("ping") == "PONG"


def test_connections_end_when_their_token_is_deleted_or_expires(site: Site, db: Endpoint) -> None:
    name, token = site.token()
    with site.forward(f"{db.name}:{PORT}", site.laptop(token)) as forward:
        with connection(forward, db) as ends:
            site.lab.frontend.run(lambda intent: tokens.delete(intent.store, name))
            assert_reset(*ends)
        forward.reported("the token is unknown")
        assert_refuses(forward)
    assert "the token is unknown" in site.audited(name, 1)[0]["connection"]["end"]
    name, token = site.token(expires_at=time.time() + 15)
    with site.forward(f"{db.name}:{PORT}", site.laptop(token)) as forward, connection(forward, db) as ends:
        assert_reset(*ends)
        forward.reported(f"token {name!r} has expired")


def test_a_reset_arrives_after_the_last_bytes_and_the_port_stays_open(site: Site, db: Endpoint) -> None:
    with site.forward(f"{db.name}:{PORT}") as forward:
        with connection(forward, db) as (client, server):
            server.sendall(b"too many clients")
            reset_on_close(server)
            server.close()
            assert client.recv(99) == b"too many clients"
            assert_reset(client)
        forward.reported(f"port {db.name!r} has reset the connection")
        with connection(forward, db) as (client, server):
            reset_on_close(client)
            client.close()
            assert_reset(server)
        assert len(forward.errors) == 1


def test_ctrl_c_resets_open_connections(site: Site, db: Endpoint) -> None:
    name, token = site.token()
    with ExitStack() as stack:
        with site.forward(f"{db.name}:{PORT}", site.laptop(token)) as forward:
            ends = stack.enter_context(connection(forward, db))
        assert_reset(*ends)
    assert site.audited(name, 1)[0]["connection"]["end"] == "the client has disconnected"


def test_new_connections_follow_a_target_that_moves_or_is_recreated(site: Site) -> None:
    lab = site.lab
    end = lab.endpoint("nomad", network="web", host="h2")
    with site.forward(f"nomad:{PORT}") as forward:
        with connection(forward, end) as (client, _):
            end.move("h1")
            assert_reset(client)
        forward.reported("port 'nomad' was removed, moved or disabled")
        with connection(forward, end) as (client, _):
            lab.frontend.run(lambda intent: intent.ports.set("nomad", enabled=False))
            assert_reset(client)
        assert_refuses(forward)
        end.delete()
        assert_refuses(forward)
        forward.reported("there is no port or service 'nomad'")
        end = lab.endpoint("nomad", network="web", host="h2")
        with connection(forward, end) as ends:
            assert_transfers(*ends, 1000)
    end.delete()


def test_a_service_leads_to_its_backend_past_the_meter_of_health_checks(site: Site, db: Endpoint) -> None:
    health = HealthCheck(Check.TCP, port=PORT + 1, interval_ms=1000)
    spec = ServiceSpec(
        name="shop", network="web", ports=(ServicePort(Protocol.TCP, 80, PORT),), health=health
    )
    with listener_in(db, db.v4, PORT + 1), listener_in(db, db.v6, PORT + 1):
        site.lab.frontend.run(lambda intent: intent.services.create(spec))
        site.lab.frontend.run(lambda intent: intent.backends.add("shop", db.name))
        with site.forward("shop:80") as forward, connection(forward, db) as (client, server):
            assert_transfers(server, client, 20_000_000)
    assert not re.search(r"0: packet_count:[1-9]", db.host.switch.ofctl("meter-stats", "br-int"))


def test_a_subnet_without_a_gateway_is_reached_from_its_resolver(site: Site) -> None:
    lab = site.lab
    lab.network("plain")
    subnet = lab.frontend.run(lambda intent: intent.subnets.create("plain", "10.8.0.0/24", gateway=None))
    end = lab.endpoint("unrouted", network="plain", host="h1")
    with site.forward(f"unrouted:{PORT}") as forward:
        assert_refuses(forward)
        forward.reported("'plait subnet set --resolver'")
        lab.frontend.run(lambda intent: intent.subnets.set(subnet.id, resolver="10.8.0.53"))
        with connection(forward, end) as (_, server):
            assert server.getpeername()[0] == "10.8.0.53"


def test_an_endpoint_with_only_ipv6_and_no_gateway_is_reached(site: Site) -> None:
    lab = site.lab
    lab.network("bare")
    lab.frontend.run(lambda intent: intent.subnets.create("bare", "fd00:20::/64", gateway=None))
    end = lab.endpoint("lonely", network="bare", host="h1")
    with (
        site.forward(f"lonely:{PORT}") as forward,
        listener_in(end, end.v6, PORT) as listener,
        forward.connect() as client,
        accepted(listener) as server,
    ):
        assert_transfers(server, client, 100_000)


def test_a_killed_agent_resets_connections_and_the_next_one_takes_new_ones(site: Site, db: Endpoint) -> None:
    h2 = site.lab.host("h2")
    with site.forward(f"{db.name}:{PORT}") as forward:
        with connection(forward, db) as ends:
            h2.kill_agent()
            assert_reset(*ends)
        forward.reported("the agent on host 'h2' has disconnected")
        site.lab.start_agents()
        with connection(forward, db) as ends:
            h2.kill_agent(signal.SIGTERM)
            assert_reset(*ends)
        assert f"the agent on host 'h2' of port {db.name!r} is not running" in site.refusal(f"{db.name}:1")
        site.lab.start_agents()
        with connection(forward, db) as ends:
            assert_transfers(*ends, 1000)


def test_the_port_of_a_host_itself_is_refused(site: Site) -> None:
    lab = site.lab
    lab.network("joined", "10.9.0.0/24")
    lab.host("h2").kill_agent(signal.SIGTERM)
    lab.start_agents(host_networks="joined")
    wait_until(lambda: "10.9.0." in lab.host("h2").run("ip", "address"), "the host is in the network")
    assert "port 'host-h2-joined' is host 'h2' itself" in site.refusal("host-h2-joined:22")
    # Not earlier: when the subnet reaches its view, the agent checks its port and replaces an edited one.
    lab.frontend.run(lambda intent: intent.ports.set("host-h2-joined", name="harmless", groups=()))
    assert "port 'harmless' is host 'h2' itself" in site.refusal("harmless:22")


@pytest.mark.skipif(shutil.which("nginx") is None, reason="needs nginx")
def test_the_manuals_lines_for_nginx_carry_connections(lab: Lab, db: Endpoint, tmp_path: Path) -> None:
    h1 = lab.host("h1")
    certificate, key = own_certificate(tmp_path, h1.address)
    manual = (Path(__file__).parents[3] / "docs/reference/api.md").read_text()
    (location,) = re.findall(r"```nginx\n(.*?)```", manual, re.DOTALL)
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    folders = "".join(f"{each}_temp_path {tmp_path};" for each in kinds)
    (file := tmp_path / "nginx.conf").write_text(
        f"daemon off; master_process off; user root; pid {tmp_path}/nginx.pid; events {{}}"
        f"http {{ access_log off; {folders} server {{ listen 8443 ssl;"
        f"ssl_certificate {certificate}; ssl_certificate_key {key}; {location} }} }}"
    )
    with (
        site_of(lab, tmp_path, "--listen=127.0.0.1:8080", "--no-tls") as site,
        running(h1.namespace, "nginx", "-e", "stderr", "-c", str(file)),
    ):
        wait_until(lambda: ":8443" in h1.run("ss", "-Hltn"), "the proxy listens")
        name, token = site.token()
        env = site.laptop(token) | {"PLAIT_SERVER": f"https://{h1.address}:8443"}
        with site.forward(f"{db.name}:{PORT}", env) as forward, connection(forward, db) as (client, server):
            assert_transfers(client, server, 1_000_000)
            assert_transfers(server, client, 1_000_000)
        assert site.audited(name, 1)[0]["from"] == lab.settings.underlay_address(0)


@pytest.mark.skipif(shutil.which("caddy") is None, reason="needs caddy")
def test_an_idle_connection_behind_a_proxy_lasts_until_the_server_stops(
    lab: Lab, db: Endpoint, tmp_path: Path
) -> None:
    h1 = lab.host("h1")
    certificate, key = own_certificate(tmp_path, h1.address)
    (tmp_path / "Caddyfile").write_text(
        f"{{\nadmin off\nauto_https off\nstorage file_system {tmp_path}\n}}\n"
        f":8443 {{\ntls {certificate} {key}\nhandle_path /plait/* {{\nreverse_proxy 127.0.0.1:8080\n}}\n"
        "reverse_proxy 127.0.0.1:8080 {\nheader_up -Upgrade\n}\n}\n"
    )
    caddy = ("env", f"HOME={tmp_path}", "caddy", "run", "--config", str(tmp_path / "Caddyfile"))
    with (
        site_of(lab, tmp_path, "--listen=127.0.0.1:8080", "--no-tls") as site,
        running(h1.namespace, *caddy),
    ):
        wait_until(lambda: ":8443" in h1.run("ss", "-Hltn"), "the proxy listens")
        name, token = site.token()
        env = site.laptop(token) | {"PLAIT_SERVER": f"https://{h1.address}:8443"}
        assert "let the proxy pass the headers Upgrade" in site.refusal(f"{db.name}:{PORT}", env)
        env["PLAIT_SERVER"] += "/plait"
        with site.forward(f"{db.name}:{PORT}", env) as forward, connection(forward, db) as (client, server):
            assert_transfers(client, server, 5_000_000)
            assert not select.select([client], [], [], max(SILENCE_S, 2 * HEADER_TIMEOUT_S) + 2)[0]
            server.sendall(b"!")
            assert client.recv(1) == b"!"
            (tmp_path / "audit.log").rename(tmp_path / "audit.log.1")
            site.server.process.terminate()
            assert_reset(client)
            forward.reported("the server is stopping")
            assert site.server.process.wait(PATIENCE_S) == 0
        assert site.audited(name, 1)[0]["from"] == lab.settings.underlay_address(0)
