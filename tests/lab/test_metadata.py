"""Guests read their metadata from their own host: real packets, at the lab's addresses for that."""

import json
import signal
import socket
import subprocess
import threading
from collections.abc import Iterator
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from tests.lab.assignment.clients import bare, udhcpc
from tests.lab.conftest import lab_name

from plait.features.metadata.model import Metadata
from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.host import METADATA_ADDRESSES
from plait.lab.lab import Lab
from plait.model.security.policy import Action

V4, V6 = METADATA_ADDRESSES
KEY = "ssh-ed25519 AAAAC3Nz anna@laptop"
NOVA_PORT = 8775


class Nova(BaseHTTPRequestHandler):
    """Answers with the headers of the request."""

    def do_GET(self) -> None:
        body = json.dumps({"path": self.path, **self.headers}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        """Say nothing."""


@pytest.fixture(scope="module")
def served() -> Iterator[Lab]:
    """Two hosts; on h1 a server plays Nova."""
    with Lab.up(lab_name(), hosts=2) as lab:
        h1 = lab.host("h1")
        server = netns.inside(h1.namespace, lambda: ThreadingHTTPServer((h1.address, NOVA_PORT), Nova))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        lab.start_agents(**options(lab))
        yield lab
        server.shutdown()
        server.server_close()


def options(lab: Lab) -> dict[str, str]:
    return {
        "metadata_proxy": f"http://{lab.host('h1').address}:{NOVA_PORT}",
        "metadata_proxy_secret": "s3cret",
    }


def command(path: str, at: str = V4) -> tuple[str, ...]:
    url = f"http://[{at}%25eth0]{path}" if ":" in at else f"http://{at}{path}"
    return ("curl", "--silent", "--show-error", "--fail", "--globoff", "--max-time", "20", url)


def read(guest: Endpoint, path: str, at: str = V4) -> str:
    return guest.exec(*command(path, at))


def made(lab: Lab, name: str, network: str, host: str, metadata: Metadata, **settings: object) -> Endpoint:
    """A guest whose only route is that to the network's gateway."""
    guest = lab.endpoint(name, network=network, host=host, metadata=metadata, **settings)
    guest.exec("ip", "route", "add", "default", "via", "10.0.0.1")
    return guest


def test_tenants_with_equal_addresses_read_their_own_metadata_though_groups_forbid_all(served: Lab) -> None:
    served.frontend.run(lambda intent: intent.groups.create("closed", isolated=True, egress=Action.DENY))
    same = {"addresses": ("10.0.0.9", "fd00:10::9"), "groups": ("closed",)}
    for tenant in ("red", "blue"):
        served.network(tenant, "10.0.0.0/24", "fd00:10::/64")
        data = Metadata(user_data=f"#!/bin/sh\necho {tenant}\n".encode() * 2000, ssh_keys=(KEY,))
        guest = made(served, f"{tenant}-vm", tenant, "h1", data, **same)
        assert read(guest, "/latest/meta-data/hostname") == f"{tenant}-vm"
        assert read(guest, "/latest/user-data").encode() == data.user_data
        about = json.loads(read(guest, "/openstack/latest/meta_data.json", V6))
        assert (about["name"], about["public_keys"]) == (f"{tenant}-vm", {"key-0": KEY})
    assert served.differences() == {}


def test_guest_without_router_finds_the_way_by_dhcp(served: Lab, tmp_path: Path) -> None:
    served.network("alone")
    served.frontend.run(lambda intent: intent.subnets.create("alone", "10.0.0.0/24", gateway=None))
    guest = served.endpoint("alone-vm", network="alone", host="h2", metadata=Metadata())
    bare(guest)
    with udhcpc(guest, tmp_path) as client:
        assert client.until("bound")["staticroutes"] == f"{V4}/32 0.0.0.0"
    guest.exec("ip", "route", "add", V4, "dev", "eth0")
    assert read(guest, "/latest/meta-data/local-ipv4") == guest.v4


@pytest.mark.slow
def test_guest_that_asks_while_its_agent_restarts_without_a_store_is_answered(served: Lab) -> None:
    served.network("late", "10.0.0.0/24")
    guest = made(served, "late-vm", "late", "h2", Metadata(user_data=b"from the disk"))
    host = served.host("h2")
    host.kill_agent(signal.SIGKILL)
    asking = subprocess.Popen(
        ("ip", "netns", "exec", guest.namespace, *command("/latest/user-data")), stdout=subprocess.PIPE
    )
    host.start_agent(store="etcd://127.0.0.1:1", **options(served))
    answer, _ = asking.communicate(timeout=30)
    assert answer == b"from the disk"
    host.kill_agent(signal.SIGTERM)
    host.start_agent(**options(served))
    served.wait_ready("h2")


def test_metadata_follows_a_guest_to_another_host_and_is_removed(served: Lab) -> None:
    served.network("moving", "10.0.0.0/24")
    guest = made(served, "moving-vm", "moving", "h1", Metadata())
    guest.move("h2")
    guest.exec("ip", "route", "replace", "default", "via", "10.0.0.1")
    assert read(guest, "/latest/meta-data/hostname") == "moving-vm"
    served.frontend.run(lambda intent: intent.metadata.set("moving-vm", user_data=b"new"))
    assert guest.exec("sh", "-c", f"until {' '.join(command('/latest/user-data'))}; do :; done") == "new"


def test_nova_answers_for_the_guests_that_it_knows(served: Lab) -> None:
    served.network("cloud", "10.0.0.0/24")
    guest = made(served, "cloud-vm", "cloud", "h2", Metadata(instance="i-7", tenant="t-7"))
    seen = json.loads(guest.exec(*command("/openstack"), "--header", "X-Tenant-ID: other"))
    assert (seen["path"], seen["X-Instance-ID"], seen["X-Tenant-ID"]) == ("/openstack", "i-7", "t-7")
    assert seen["X-Forwarded-For"] == guest.v4


@pytest.mark.slow
def test_flood_of_one_guest_leaves_others_served(served: Lab) -> None:
    served.network("busy", "10.0.0.0/24")
    rude = made(served, "rude-vm", "busy", "h1", Metadata(user_data=bytes(1 << 16)))
    polite = made(served, "polite-vm", "busy", "h1", Metadata())
    connect = partial(socket.create_connection, (V4, 80), 5)
    held = netns.inside(rude.namespace, lambda: [connect() for _ in range(300)])
    for each in held:
        each.sendall(b"GET /latest/user-data HTTP/1.0\r\n\r\n")
    assert read(polite, "/latest/meta-data/hostname") == "polite-vm"
    for each in held:
        each.close()
