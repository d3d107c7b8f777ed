"""A small application under load, for the gate and for `bench/run sustained`.

h1 has the proxy, the published port, a client and the server `near`; h2 has the server `remote`. All are
in a security group, and each server is behind a service.
"""

import os
import re
import socket
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import msgspec

from plait.features.https import unit
from plait.features.https.settings import ProxySettings
from plait.intent import Intent, egress
from plait.intent.external.publishing import PortNumber
from plait.intent.services.service_spec import ServiceSpec
from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.host import LabHost
from plait.lab.lab import Lab
from plait.lab.processes import spawn
from plait.lab.waiting import wait_until
from plait.model.security.policy import Direction, Protocol
from plait.model.services import ServicePort

PLACES = {"near": "within a host", "remote": "between two hosts"}
PUBLISHED_PORT, DATABASE_PORT = 8080, 5432
CLIENTS = 4
TRACKER = Path("/proc/sys/net/netfilter")
_STARTS_WITHIN_S = 300
_NGINX = """daemon off; master_process off; pid {pid}; events {{}}
http {{ access_log off; keepalive_requests 1000000; server {{ listen 80; return 200 "{page}"; }} }}"""


class Side(NamedTuple):
    """The application on one kind of network. `addresses`: at which the client reaches each of `servers`."""

    client: Endpoint
    servers: Mapping[str, Endpoint]
    addresses: Mapping[str, str]

    def entries(self) -> int:
        """Return the number of entries in the tracker of the first host."""
        return int(netns.inside(self.client.host.namespace, (TRACKER / "nf_conntrack_count").read_text))


class Wrk(NamedTuple):
    """Requests from a namespace. Those without TLS have a connection each."""

    namespace: str
    url: str
    address: str
    method: str = "GET"

    def hold(self, per_s: float, seconds: int) -> tuple[int, int]:
        """Return the numbers of answered and of failed requests."""
        output = self._run(seconds, PAUSE_MS=str(int(1000 * CLIENTS / per_s)))
        ((answered, failed),) = re.findall(r"requests\t(\d+)\t(\d+)", output)
        return int(answered), int(failed)

    def _run(self, seconds: int, **variables: str) -> str:
        script = Path(__file__).with_name("paced.lua")
        command = ["wrk", "-t1", f"-c{CLIENTS}", f"-d{seconds}", f"-s{script}", self.url]
        command += [] if self.url.startswith("https") else ["-HConnection: close"]
        environment = os.environ | variables | {"ADDRESS": self.address, "METHOD": self.method}
        return netns.inside(
            self.namespace, partial(subprocess.check_output, command, env=environment, text=True)
        )


def web_loads(lab: Lab, side: Side) -> Iterator[tuple[str, Wrk]]:
    outside, public = lab.provider.far, side.client.host.address
    for name, place in PLACES.items():
        yield f"HTTPS, {place}", Wrk(outside, f"https://{name}.example.com/", public)
    yield "HTTPS with POST", Wrk(outside, "https://near.example.com/", public, "POST")
    yield "short connections to a published port", Wrk(outside, f"http://near:{PUBLISHED_PORT}/", public)
    yield "short connections to a service", Wrk(side.client.namespace, "http://near/", side.addresses["near"])


def serve(lab: Lab, namespace: str, port: int, command: Sequence[str]) -> None:
    """Run a server in a namespace (a name or a path) until the lab ends, and return once it listens."""

    def listens() -> bool:
        with suppress(ConnectionRefusedError), socket.create_connection(("127.0.0.1", port)):
            return True
        return False

    name, inside = _name(namespace, port), ("nsenter", f"--net={netns.RUN_NETNS / namespace}")
    spawn((*inside, *command), name=name, journal=lab.journal.path, log=lab.directory / f"{name}.log")
    wait_until(partial(netns.inside, namespace, listens), f"{name} listens", timeout_s=60, every_s=0.2)


def _name(namespace: str, port: int) -> str:
    return f"{namespace.replace('/', '-').lstrip('-')}-{port}"


def serve_page(lab: Lab, namespace: str) -> None:
    file = lab.directory / f"{_name(namespace, 80)}.nginx"
    file.write_text(_NGINX.format(pid=f"{file}.pid", page="x" * 600))
    serve(lab, namespace, 80, ("nginx", "-e", "stderr", "-c", str(file)))


def serve_proxy(lab: Lab, host: LabHost) -> None:
    """Run Plait's proxy on a host, as its unit does."""
    folder = lab.directory / "caddy"
    settings = ProxySettings(run_dir=str(folder), certificates=(certificate(lab),), ca="https://127.0.0.1/")
    lab.journal.namespace(namespace := host.ask("proxy")["namespace"])
    host.ask("proxy setup", **msgspec.to_builtins(settings))
    unit.write_files(folder, settings, None)
    serve(lab, namespace, 443, unit.command(folder, namespace))


def serve_plain_proxy(lab: Lab, namespace: str, backends: Mapping[str, str]) -> None:
    """Run a Caddy with its defaults. `backends` has an address with a port for each site."""
    tls, file = " ".join(certificate(lab)), lab.directory / "Caddyfile"
    sites = (f"{site} {{\ntls {tls}\nreverse_proxy {backend}\n}}\n" for site, backend in backends.items())
    file.write_text("".join(sites))
    serve(lab, namespace, 443, ("env", f"HOME={lab.directory}", "caddy", "run", f"--config={file}"))


def certificate(lab: Lab) -> tuple[str, str]:
    """Return the files of the sites' certificate and of its key."""
    chain, key = str(lab.directory / "chain.pem"), str(lab.directory / "key.pem")
    if not os.path.exists(chain):
        request = (
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /CN=load"
        )
        options = "-addext", "subjectAltName=DNS:*.example.com", "-keyout", key, "-out", chain
        subprocess.run([*request.split(), *options], check=True, capture_output=True)
    return chain, key


def on_plait(lab: Lab, **options: bool | int) -> Side:
    """Start the agents of h1 and h2 with these options, and the application in a network like Docker's."""
    run = lab.frontend.run
    run(_create_network)
    for name in ("h1", "h2"):
        lab.host(name).start_agent(**options)
    lab.wait_ready("h1", "h2", timeout_s=_STARTS_WITHIN_S)
    client, near, far = (
        lab.endpoint(name, network="web", host=host, groups=("app",))
        for name, host in (("client", "h1"), ("near", "h1"), ("remote", "h2"))
    )
    for server in (near, far):
        netns.ip_batch(["route add default via 10.0.0.1"], namespace=server.namespace)
        serve_page(lab, server.namespace)
    side = Side(client, {"near": near, "remote": far}, run(_create_services))
    serve_proxy(lab, client.host)
    for what, load in web_loads(lab, side):
        wait_until(partial(_is_answered, load), what, timeout_s=60)
    return side


def _is_answered(load: Wrk) -> bool:
    answered, failed = load.hold(10, 1)
    return answered > 0 == failed


async def _create_network(intent: Intent) -> None:
    uplink = await egress.enable_host_uplink(intent.store)
    network = await intent.networks.create("web", subnets=("10.0.0.0/24",))
    await egress.connect(intent, network, router=None, external=uplink.id)
    await intent.networks.set("web", is_host_routed=True)
    await intent.groups.create("app")
    await intent.rules.add("app", Direction.INGRESS, protocol=Protocol.TCP, ports=(80, 80))


async def _create_services(intent: Intent) -> dict[str, str]:
    addresses = {}
    ports = tuple(ServicePort(Protocol.TCP, port, port) for port in (80, DATABASE_PORT))
    for name in PLACES:
        service = await intent.services.create(ServiceSpec(name=f"at-{name}", network="web", ports=ports))
        await intent.backends.add(service.id, name)
        await intent.http_routes.create(f"{name}.example.com", service=service.id)
        addresses[name] = service.ips[0]
    await intent.published.publish(PortNumber(PUBLISHED_PORT, 80), network="host", port="near", host="h1")
    return addresses
