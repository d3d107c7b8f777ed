"""One valid request for each resource of a project, in an order in which they succeed.

A step is the command, the values of the path's placeholders, the fields, and a text that the answer has.
"""

import re
from typing import NamedTuple

import jsonschema
from tests.api.client import Client, Served

from plait.api.resource import P, Resource
from plait.api.resources import RESOURCES
from plait.intent import Intent
from plait.model.codec import encode
from plait.model.entities import Host, LiveHost, PortState, PortStatus, Transport
from plait.model.view.announced import endpoint_of
from plait.store import keys
from plait.store.api import Put

BY_COMMAND = {each.command: each for each in RESOURCES}
OUTSIDE = "provider/outside"
KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl ops"
FILE = {"groups": {"filed": {}}}


class Step(NamedTuple):
    command: str
    names: str = ""
    fields: dict | None = None
    has: str = ""

    @property
    def resource(self) -> Resource:
        return BY_COMMAND[self.command]

    def send(self, client: Client):
        path = re.sub(r"\{.*?\}", "{}", self.resource.path.removeprefix(P + "/")).format(*self.names.split())
        return client(self.resource.method, path, self.fields)


def provide(admin: Client) -> None:
    """Make the external network of the tour."""
    fields = {"name": "outside", "physical": "wan", "subnets": ["203.0.113.0/24"]}
    admin.ok("POST", "/projects/provider/networks", fields)


SHARE = Step("network share", "closed", {"targets": ["65000:1"]}, "65000:1")
"""Only an admin may take this step."""

BUILD = (
    Step("network create", "", {"name": "net", "mtu": 1400}, '"mtu":1400'),
    Step(
        "subnet create",
        "",
        {"prefix": "10.0.0.0/24", "network": "net", "name": "sub", "lease": "1h"},
        ":3600",
    ),
    Step("group create", "", {"name": "grp", "stateful": False}, '"stateful":false'),
    Step("addresses create", "", {"name": "office", "prefixes": ["192.0.2.0/25"]}, '"office"'),
    Step("port create", "", {"name": "web", "network": "net", "groups": ["grp"]}, '["10.0.0.2"]'),
    Step("port create", "", {"name": "db", "network": "net", "count": 2}, '"db-2"'),
    Step("router create", "", {"name": "rtr"}, '"rtr"'),
    Step("router create", "", {"name": "far"}, '"far"'),
    Step("router interface add", "rtr", {"subnets": ["sub"]}, "10.0.0.1"),
    Step("router set-gateway", "rtr", {"network": OUTSIDE}, OUTSIDE),
    Step("router peer add", "rtr", {"peer": "far"}, "waiting"),
    Step("router route add", "rtr", {"prefix": "10.9.0.0/16", "next_hops": ["10.0.0.3"]}, "10.9.0.0/16"),
    Step("floating create", "", {"network": OUTSIDE, "name": "fip"}, "203.0.113."),
    Step("floating assign", "fip", {"port": "web"}, "10.0.0.2"),
    Step("publish", "", {"port": "db-1", "number": "8080:80/tcp", "name": "pub", "network": OUTSIDE}, "8080"),
    Step("service create", "", {"name": "svc", "network": "net", "ports": ["80"]}, '"svc"'),
    Step("backend add", "svc", {"ports": ["db-1", "db-2"]}, "db-2"),
    Step(
        "rule add",
        "grp",
        {"name": "ssh", "direction": "ingress", "protocol": "tcp", "port": 22, "addresses": "office"},
        "22",
    ),
    Step("group member add", "grp", {"ports": ["db-1"]}, '"added":1'),
    Step("addresses add", "office", {"prefixes": ["198.51.100.0/24"]}, '"added":1'),
    Step("port address add", "db-2", {"address": "10.0.0.77"}, "10.0.0.77"),
    Step("metadata set", "web", {"user_data": "#cloud-config", "ssh_keys": [KEY]}, "ops"),
    Step("function create", "", {"name": "fun", "members": ["db-1:db-2"]}, '"ingress":"db-1"'),
    Step("chain create", "", {"name": "chn", "from": ["grp"], "to": ["grp"], "through": ["fun"]}, '["fun"]'),
    Step("connect", "db-1 db-2", {}, "db-2"),
    Step("http create", "", {"name": "www.example.com", "service": "svc"}, '"service":"svc"'),
    Step("application create", "", {"name": "app"}, '"services":[]'),
    Step("mirror create", "", {"name": "tap", "ports": ["web"], "to": "db-1"}, '"to":"db-1"'),
)
LIMITED = (("network", "net"), ("port", "web"), ("floating", "fip"), ("router", "rtr"))
TITLED = (
    ("network", "net"),
    ("subnet", "sub"),
    ("port", "web"),
    ("router", "rtr"),
    ("group", "grp"),
    ("addresses", "office"),
)
LISTED = (
    *TITLED,
    ("service", "svc"),
    ("floating", "fip"),
    ("published", "pub"),
    ("function", "fun"),
    ("chain", "chn"),
    ("mirror", "tap"),
    ("http", "www.example.com"),
    ("application", "app"),
)
USE = (
    *(Step(f"{kind} set", name, {"title": "--help"}, '"title":"--help"') for kind, name in TITLED),
    *(Step(f"{kind} show", name, {}, f'"name":"{name}"') for kind, name in LISTED),
    *(Step(f"{kind} list", "", {}, f'"name":"{name}"') for kind, name in LISTED),
    *(Step(f"qos set {kind}", name, {"egress": "10mbit"}, "10mbit") for kind, name in LIMITED),
    *(Step(f"qos show {kind}", name, {}, "10mbit") for kind, name in LIMITED),
    Step("service set", "svc", {"aliases": ["shop"]}, '["shop"]'),
    Step("function set", "fun", {"probe": "1s", "controller": None}, '"probe_s":1'),
    Step("chain set", "chn", {"ports": ["53/udp"]}, '["53/udp"]'),
    Step("mirror set", "tap", {"ports": [], "networks": ["net"]}, '"ports":[]'),
    Step("http set", "www.example.com", {"port": 80}, '"port":80'),
    Step("http release", "www.example.com", {}, '"containers":[]'),
    Step("backend set", "svc db-1", {"weight": 3}, '"weight":3'),
    Step("backend drain", "svc db-1", {}, "db-1"),
    Step("backend undrain", "svc db-1", {}, "db-1"),
    Step("metadata show", "web", {}, "ops"),
    Step("router peer list", "far", {}, "asked"),
    Step("rule list", "", {"group": "grp"}, '"ssh"'),
    Step("ps", "", {"filter": ["status=exited"]}, '"items":[]'),
    Step("connections", "", {}, "db-2"),
    Step("restrictions"),
    Step("why", "", {"from": "web", "to": "db-1", "port": 22}, '"passes":false'),
    Step("trace", "", {"from": "web", "to": "db-1"}, "web"),
    Step("trace --live", "", {"from": "web", "to": "db-1"}, "web"),
    Step("observe", "", {"endpoint": "web", "for": "10ms"}, "silent"),
    Step("traffic", "", {"for": "10ms"}, "nodes"),
    Step("who", "web", {}, '"port":"web"'),
    Step("events", "", {}, '"web"'),
    Step("port libvirt", "db-2", {}, "<interface"),
    Step("host-uplink show", "", {}, '"enabled"'),
    Step("suggest", fields={"traffic": [{"project": "default", "began": 0, "ended": 1}]}),
    Step("export", "", {}, "10.0.0.0/24"),
    Step("diff", "", {"files": [FILE]}, "filed"),
    Step("apply", "", {"files": [FILE]}, "filed"),
)
REMOVE = (
    *(Step(f"qos unset {kind}", name) for kind, name in LIMITED),
    Step("chain delete", "chn"),
    Step("function delete", "fun"),
    Step("disconnect", "db-1 db-2", {"forget": True}),
    Step("application delete", "app"),
    Step("mirror delete", "tap"),
    Step("metadata unset", "web"),
    Step("port address remove", "db-2 10.0.0.77"),
    Step("addresses remove", "office 198.51.100.0/24", {}, '"removed":1'),
    Step("group member remove", "grp db-1", {}, '"removed":1'),
    Step("rule remove", "grp ssh"),
    Step("backend remove", "svc db-1"),
    Step("http delete", "www.example.com"),
    Step("service delete", "svc"),
    Step("unpublish", "8080/tcp"),
    Step("floating release", "fip"),
    Step("floating delete", "fip"),
    Step("router route remove", "rtr 10.9.0.0%2F16"),
    Step("router peer remove", "rtr far"),
    Step("router unset-gateway", "rtr"),
    Step("router interface remove", "rtr 10.0.0.0/24"),
    *(Step("router delete", name) for name in ("rtr", "far")),
    *(Step("port delete", name) for name in ("web", "db-1", "db-2")),
    Step("addresses delete", "office"),
    *(Step("group delete", name) for name in ("grp", "filed")),
    Step("subnet delete", "sub"),
    Step("network foreign", "net"),
    Step("network unshare", "net"),
    Step("network delete", "net"),
)
TOUR = (*BUILD, *USE, *REMOVE)
OF_PLACEMENT = (
    Step("application place", "app sql", {"hosts": ["rented"]}, '"belongs_to":["rented"]'),
    Step("application forget", "app sql", {}, '"services":[]'),
    Step("application end", "app", {}, '"hosts":[]'),
)
"""These steps need a host."""
OF_DEVICES = (
    Step("device add", "", {"name": "ana", "network": "net", "hosts": ["h1"]}, "Endpoint = 192.0.2.1:7953"),
    Step("device list", "", {}, '"name":"ana"'),
    Step("device show", "ana", {}, '"state":"idle"'),
    Step("device config", "ana", {"no_dns": True}, "AllowedIPs = 10.0.0.0/24"),
    Step("device set", "ana", {"expires": "2100-01-31"}, "2100-01-31T00:00:00Z"),
    Step("device delete", "ana", {}, '"name":"ana"'),
)
"""These steps need an admin, and a host that serves devices."""


def follow(client: Client, steps) -> list:
    """Send steps, check their answers against OpenAPI, and return the answers."""
    described, answers = client.ok("GET", "/openapi.json"), []
    for step in steps:
        response = step.send(client)
        assert response.ok, (step, response.text)
        assert step.has in response.text, (step, response.text)
        operation = described["paths"][step.resource.path.replace(":path", "")][step.resource.method.lower()]
        schema = operation["responses"][str(response.status_code)]["content"]["application/json"]["schema"]
        assert schema, step
        answers.append(response.json())
        jsonschema.Draft202012Validator(schema | {"components": described["components"]}).validate(
            answers[-1]
        )
    return answers


def build(client: Client, steps=BUILD) -> None:
    for step in steps:
        response = step.send(client)
        assert response.ok, (step, response.text)


def bring_up(served: Served, project: str) -> None:
    """Put a project's ports on a host, and write its agent's records: `why` then has a way to explain."""
    host = LiveHost(
        name="h1",
        vtep="192.0.2.1",
        underlay_mtu_bytes=1500,
        transports=tuple(Transport),
        datapath="netdev",
        uplinks=("wan",),
    )

    async def work(store) -> None:
        ports = Intent(store, project=project).ports
        records = {keys.inventory("h1"): Host(name="h1"), keys.host("h1"): host}
        await store.commit((), [Put(key, encode(each)) for key, each in records.items()])
        for each in await ports.list():
            port = await ports.set(each.id, host="h1")
            status = PortStatus(port=port.id, host="h1", state=PortState.UP, sequence=port.sequence)
            records = {
                keys.status("h1", port.id): status,
                keys.reach(port.network, port.id, "h1"): endpoint_of(port, "h1", ()),
            }
            await store.commit((), [Put(key, encode(each)) for key, each in records.items()])

    served.in_store(work)
