"""Load balancers that are made by Octavia's API, tried by packets."""

import shutil
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from socketserver import StreamRequestHandler, ThreadingTCPServer

import pytest

from plait.diagnose.problems import reported_problems
from plait.intent import Intent
from plait.intent.services.service_spec import MAX_PORTS
from plait.lab.errors import CommandError
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until
from plait.net.devices.namespaces import inside
from tests.cloud.cloud import PROJECT
from tests.cloud.octavia import TENANT, listener
from tests.lab.failures.test_unknown_store import held
from tests.lab.failures.test_unknown_store import plait as command
from tests.lab.host_uplink.servers import Seen, ask, is_silent, serving
from tests.load_balancers.conftest import Site, wait_equal

MONITOR = {"type": "TCP", "delay": 1, "timeout": 1, "max_retries": 1, "max_retries_down": 1}
WEB = {7000: 200, 7001: 204, 8000: 200}
"""The status that each port answers with. The security group closes the last one."""


@contextmanager
def servers(site: Site, *ports: int) -> Iterator[None]:
    with serving(site.a.namespace, "a", *ports), serving(site.b.namespace, "b", *ports):
        yield


def answering(namespace: str, address: str, port: int, *, udp: bytes | None = None) -> set[str | None]:
    """Return the servers of 24 connections; None stands for the first without an answer."""
    found: set[str | None] = set()
    for _ in range(24):
        seen = ask(namespace, address, port, udp=udp, patience_s=2)
        found.add(seen and seen.server)
        if seen is None:
            break
    return found


def wait_for(wanted: set[str | None], namespace: str, address: str, port: int, **udp: bytes) -> None:
    wait_until(lambda: answering(namespace, address, port, **udp) == wanted, f"{wanted} answer", timeout_s=60)


def created(site: Site, *listeners: dict) -> dict:
    balancer = site.octavia.create(site.front, *listeners)
    site.octavia.wait(balancer["id"])
    return balancer


def change(site: Site, balancer: dict, method: str, path: str, **body) -> dict:
    changed = site.octavia.ok(method, path, **body)
    site.octavia.wait(balancer["id"])
    return changed


def wait_statuses(site: Site, balancer: dict, overall: str, members: dict[tuple[str, int], str]) -> None:
    def statuses() -> tuple:
        tree = site.octavia.ok("GET", f"loadbalancers/{balancer['id']}/status")["loadbalancer"]
        own = (each for one in tree["listeners"] for pool in one["pools"] for each in pool["members"])
        found = {(each["address"], each["protocol_port"]): each["operating_status"] for each in own}
        return tree["operating_status"], found

    try:
        wait_until(lambda: statuses() == (overall, members), "the statuses follow", timeout_s=60)
    finally:
        print(statuses())


def problems(site: Site) -> list[str]:
    found = site.cloud.lab.frontend.run(lambda intent: reported_problems(intent.store))
    return [each.text for each in found if each.kind == "octavia"]


def test_each_listener_has_its_own_pool_and_follows_changes(site: Site) -> None:
    a, b, client = site.a.address, site.b.address, site.client.namespace
    balancer = created(
        site,
        listener("TCP", 80, (a, 7000), (b, 7000)),
        listener("TCP", 81, (a, 7001), (b, 7001), session_persistence={"type": "SOURCE_IP"}),
        listener("UDP", 53, (b, 7000)),
    )
    vip = balancer["vip_address"]
    with servers(site, 7000, 7001):
        wait_for({"a", "b"}, client, vip, 80)
        assert answering(client, vip, 81) in ({"a"}, {"b"})
        assert ask(client, vip, 53, udp=b"?") == Seen("b", site.client.address)
        assert answering(site.a.namespace, vip, 80) == {"a", "b"}
        (pool,) = (each for each in balancer["pools"] if each["name"] == "TCP-80")
        members = f"pools/{pool['id']}/members"
        change(site, balancer, "PUT", members, members=[{"address": b, "protocol_port": 7001}])
        wait_for({"b"}, client, vip, 80)
        change(site, balancer, "POST", members, member={"address": a, "protocol_port": 7000})
        wait_for({"a", "b"}, client, vip, 80)
        change(site, balancer, "DELETE", f"pools/{pool['id']}")
        wait_for({None}, client, vip, 80)
        off = {"admin_state_up": False}
        change(site, balancer, "PUT", f"loadbalancers/{balancer['id']}", loadbalancer=off)
        wait_for({None}, client, vip, 81)
    site.octavia.empty()
    assert not list(site.cloud.api.ports(device_owner="Octavia"))


def test_sctp_reaches_a_member(site: Site) -> None:
    vip = created(site, listener("SCTP", 7000, (site.b.address, 7000)))["vip_address"]
    # The kernel may lack SCTP, so this is the INIT chunk alone (RFC 9260, 3.3.2).
    init = bytes.fromhex("1388 1b58 00000000 00000000 01000014 00000001 0000ffff 0001 0001 00000001")
    init = init[:8] + _crc32c(init).to_bytes(4, "little") + init[12:]

    def raw() -> socket.socket:
        return socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_SCTP)

    with inside(site.client.namespace, raw) as client, inside(site.b.namespace, raw) as server:
        server.settimeout(1)

        def received() -> bytes:
            client.sendto(init, (vip, 0))
            try:
                return server.recv(200)
            except TimeoutError:
                return b""

        packet = wait_until(received, "the member gets the packet")
    assert (socket.inet_ntoa(packet[16:20]), packet[20:]) == (site.b.address, init)


def _crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def test_monitors_check_each_pool_inside_and_outside_and_backups_take_over(site: Site) -> None:
    a, b, client, far = site.a.address, site.b.address, site.client.namespace, site.cloud.lab.outside.far
    backup = {"address": b, "protocol_port": 7000, "backup": True}
    balancer = created(
        site,
        listener("TCP", 80, (a, 7000), (FAR_V4, 7000), backup, healthmonitor=MONITOR),
        listener(
            "UDP", 53, (a, 7001), (b, 7001), healthmonitor=MONITOR | {"type": "UDP-CONNECT", "delay": 4}
        ),
    )
    vip = balancer["vip_address"]

    def wait_online(overall: str, *online: tuple[str, int]) -> None:
        every = ((a, 7000), (FAR_V4, 7000), (b, 7000), (a, 7001), (b, 7001))
        wait_statuses(
            site, balancer, overall, {each: "ONLINE" if each in online else "ERROR" for each in every}
        )

    wait_online("ERROR")
    with serving(site.b.namespace, "b", 7000), serving(site.a.namespace, "a", 7001):
        wait_online("DEGRADED", (b, 7000), (a, 7001))
        wait_for({"b"}, client, vip, 80)
        wait_for({"a"}, client, vip, 53, udp=b"?")
        with serving(far, "far", 7000), serving(site.a.namespace, "a", 7000):
            wait_online("DEGRADED", (b, 7000), (a, 7001), (a, 7000), (FAR_V4, 7000))
            wait_for({"a", "far"}, client, vip, 80)


def test_an_http_monitor_obeys_its_codes_and_the_members_security_groups(site: Site) -> None:
    a = site.a.address
    by_port = [{"address": a, "protocol_port": 80 + at, "monitor_port": port} for at, port in enumerate(WEB)]
    balancer = created(site, listener("TCP", 80, *by_port, healthmonitor=MONITOR | {"type": "HTTP"}))
    with ExitStack() as stack:
        for port, status in WEB.items():
            stack.enter_context(web_server(site.a.namespace, port, status))

        def reasons() -> list[str]:
            plait = site.cloud.lab.frontend.run
            state = plait(lambda intent: Intent(intent.store, project=PROJECT).services.state(balancer["id"]))
            return sorted(each.reason for each in state.backends if each.checked_by)

        wanted = ["", f"{a}:7001/ answers with status 204", f"{a}:8000 does not answer within 1 s"]
        wait_until(lambda: reasons() == wanted, "each member has its verdict", timeout_s=60)
        wait_statuses(site, balancer, "DEGRADED", {(a, 80): "ONLINE", (a, 81): "ERROR", (a, 82): "ERROR"})


@contextmanager
def web_server(namespace: str, port: int, status: int) -> Iterator[None]:
    class Handler(StreamRequestHandler):
        def handle(self) -> None:
            while self.rfile.readline().strip():
                pass
            self.wfile.write(f"HTTP/1.0 {status} Fine\r\n\r\n".encode())

    class Server(ThreadingTCPServer):
        allow_reuse_address = daemon_threads = True

    with inside(namespace, lambda: Server(("", port), Handler)) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


def test_a_floating_ip_follows_the_listeners_and_leaves_when_it_is_given_to_a_machine(site: Site) -> None:
    api, far, a, b = site.cloud.api, site.cloud.lab.outside.far, site.a.address, site.b.address
    balancer = created(site, listener("TCP", 80, (a, 7000), (b, 7000)), listener("UDP", 53, (b, 7000)))
    floating = api.create_ip(
        floating_network_id=api.find_network("outside").id, port_id=balancer["vip_port_id"]
    )
    public = floating.floating_ip_address
    with servers(site, 7000):
        wait_for({"a", "b"}, far, public, 80)
        assert ask(far, public, 53, udp=b"?") == Seen("b", FAR_V4)
        wait_for({"a", "b"}, site.client.namespace, public, 80)
        wait_until(lambda: api.get_ip(floating).status == "ACTIVE", "the floating IP is ACTIVE")
        (udp,) = (each for each in balancer["listeners"] if each["protocol"] == "UDP")
        change(site, balancer, "DELETE", f"listeners/{udp['id']}")
        wait_for({None}, far, public, 53, udp=b"?")
        api.update_ip(floating, port_id=site.b.port)
        wait_for({"b"}, far, public, 7000)
        assert is_silent(far, public, 80)
        api.update_ip(floating, port_id=balancer["vip_port_id"])
        wait_for({"a", "b"}, far, public, 80)
        api.delete_ip(floating)
        wait_for({None}, far, public, 80)


def test_the_most_listeners_answer_at_a_floating_ip_and_one_more_is_refused(site: Site) -> None:
    api, numbers = site.cloud.api, range(1, MAX_PORTS + 1)
    # Octavia needs a quarter of an hour to delete a load balancer with a pool for each of them.
    first, last = (listener("TCP", each, (site.b.address, 7000)) for each in (numbers[0], numbers[-1]))
    balancer = created(
        site, first, *({"protocol": "TCP", "protocol_port": each} for each in numbers[1:-1]), last
    )
    floating = api.create_ip(
        floating_network_id=api.find_network("outside").id, port_id=balancer["vip_port_id"]
    )
    with servers(site, 7000):
        for each in (numbers[0], numbers[-1]):
            wait_for({"b"}, site.client.namespace, balancer["vip_address"], each)
            wait_for({"b"}, site.cloud.lab.outside.far, floating.floating_ip_address, each)
    more = {"loadbalancer_id": balancer["id"], "protocol": "TCP", "protocol_port": MAX_PORTS + 1}
    assert f"{MAX_PORTS} is the most" in site.octavia.request("POST", "listeners", listener=more).text
    api.delete_ip(floating)


@pytest.mark.parametrize(
    ("wanted", "reason"),
    [
        (listener("HTTP", 80), "protocol HTTP is not supported"),
        (listener("TCP", 80, lb_algorithm="ROUND_ROBIN"), "choose SOURCE_IP_PORT or SOURCE_IP"),
        (listener("TCP", 80) | {"allowed_cidrs": ["192.0.2.0/24"]}, "allowed_cidrs is not supported"),
        (listener("TCP", 80, ("2001:db8::1", 80)), "needs a virtual IP of its IP version"),
        (listener("SCTP", 80, ("10.0.0.9", 81)), "SCTP ports are not translated"),
        (listener("TCP", 80, healthmonitor=MONITOR | {"type": "PING"}), "type PING is not supported"),
    ],
)
def test_the_api_refuses_what_plait_can_not_do_and_leaves_no_port(
    built: Site, wanted: dict, reason: str
) -> None:
    body = {"project_id": TENANT, "vip_subnet_id": built.front, "listeners": [wanted]}
    answer = built.octavia.request("POST", "loadbalancers", loadbalancer=body)
    assert (answer.status_code, reason in answer.text) == (501, True), answer.text
    assert not list(built.cloud.api.ports(device_owner="Octavia"))


def test_the_api_refuses_a_virtual_ip_in_a_provider_network(built: Site) -> None:
    body = {"project_id": TENANT, "vip_subnet_id": built.cloud.api.find_subnet("outside").id}
    answer = built.octavia.request("POST", "loadbalancers", loadbalancer=body)
    assert (answer.status_code, "can't be in a flat network" in answer.text) == (501, True), answer.text


def test_requests_wait_for_a_killed_driver_agent_and_status_shows_it(site: Site) -> None:
    octavia, client = site.octavia, site.client.namespace
    old = created(site, listener("TCP", 80, (site.a.address, 7000)))
    octavia.kill_agent()
    new = octavia.create(site.front, listener("TCP", 80, (site.b.address, 7000)) | {"connection_limit": 9})
    octavia.ok("DELETE", f"loadbalancers/{old['id']}?cascade=true")
    wait_until(lambda: "stay PENDING" in "".join(problems(site)), "the status names the missing agent")
    with pytest.raises(CommandError, match="missing in Plait"):
        octavia.check()
    with servers(site, 7000):
        assert answering(client, old["vip_address"], 80) == {"a"}
        octavia.start_agent()
        octavia.wait(new["id"])
        octavia.wait(old["id"], "DELETED")
        wait_for({"b"}, client, new["vip_address"], 80)
        wait_for({None}, client, old["vip_address"], 80)
    wait_until(lambda: ["connection limit" in each for each in problems(site)] == [True], "one warning stays")


def test_a_service_that_is_deleted_by_hand_and_an_emptied_store_heal(site: Site) -> None:
    api, lab = site.cloud.api, site.cloud.lab
    balancer = created(site, listener("TCP", 80, (site.b.address, 7000), healthmonitor=MONITOR))
    floating = api.create_ip(
        floating_network_id=api.find_network("outside").id, port_id=balancer["vip_port_id"]
    )
    plait = partial(Intent, project=PROJECT)
    lab.frontend.run(lambda each: plait(each.store).services.delete(balancer["id"], cascade=True))
    wait_until(lambda: lab.frontend.run(lambda each: plait(each.store).services.list()), "it is back")
    lab.storage.stop()
    shutil.rmtree(lab.directory / "etcd")
    lab.storage.start()
    wait_until(lambda: len(held(lab)) == 2, "both hosts hold", timeout_s=60)
    wait_until(lambda: len(site.cloud.ports_in_plait()) == 3, "Neutron has filled the store", timeout_s=60)
    command(lab, "store", "accept", "--all")
    wait_equal(site)
    with servers(site, 7000):
        wait_for({"b"}, lab.outside.far, floating.floating_ip_address, 80)
    api.delete_ip(floating)
