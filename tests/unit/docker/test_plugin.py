"""The plugin answers any request in the field where Docker looks for it."""

import json
from typing import Any

import pytest
from tests.unit.frontends.sites import site_of

from plait.agent.frontend import Site
from plait.agent.options.config import Config
from plait.docker.driver.endpoints import key_of
from plait.docker.driver.plugin import DockerPlugin
from plait.docker.driver.protocol import GENERIC
from plait.frontends.attachments import Attachments
from plait.intent import Intent, PortSpec
from plait.model.entities import Port
from plait.model.view.records import Change
from plait.store.memory import MemoryStore

NETWORK, ENDPOINT = "1" * 64, "2" * 64
ABOUT = {"NetworkID": NETWORK, "EndpointID": ENDPOINT}
NAMED = {"Options": {GENERIC: {"plait.network": "web"}}}
CALLS = {
    "NetworkDriver.CreateNetwork": {"NetworkID": NETWORK},
    "NetworkDriver.DeleteNetwork": {"NetworkID": NETWORK},
    "NetworkDriver.AllocateNetwork": {"NetworkID": NETWORK},
    "NetworkDriver.CreateEndpoint": ABOUT,
    "NetworkDriver.DeleteEndpoint": ABOUT,
    "NetworkDriver.Join": ABOUT,
    "NetworkDriver.ProgramExternalConnectivity": ABOUT,
    "NetworkDriver.RevokeExternalConnectivity": ABOUT,
    "IpamDriver.RequestPool": {"Pool": ""},
    "IpamDriver.ReleasePool": {"PoolID": "10.0.0.0/24"},
    "IpamDriver.RequestAddress": {"PoolID": "10.0.0.0/24"},
    "IpamDriver.ReleaseAddress": {"PoolID": "10.0.0.0/24", "Address": "10.0.0.2"},
}


@pytest.fixture
def site() -> Site:
    return site_of(Config(host="h1"), MemoryStore())


@pytest.fixture
def plugin(site: Site) -> DockerPlugin:
    return DockerPlugin(site, Attachments(site))


async def call_plugin(plugin: DockerPlugin, call: str, body: bytes | dict[str, Any]) -> dict[str, Any]:
    encoded = body if isinstance(body, bytes) else json.dumps(body).encode()
    answer = await plugin.answer(f"/{call}", encoded)
    assert answer.status == 200
    reply = json.loads(answer.body)
    assert "failed inside" not in str(reply)
    return reply


def refusal(call: str, reply: dict[str, Any]) -> str:
    """Return the error that Docker would print; the other field would count as success."""
    field, other = ("Error", "Err") if call.startswith("IpamDriver") else ("Err", "Error")
    assert other not in reply
    return str(reply.get(field, ""))


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize(
    "body", [b"{", b"[]", b"null", b"\xff\xfe", b"[" * 100_000, b'{"NetworkID":5,"PoolID":5,"Pool":5}']
)
async def test_unreadable_plugin_call_is_refused(plugin: DockerPlugin, call: str, body: bytes) -> None:
    assert "can't be read" in refusal(call, await call_plugin(plugin, call, body))


@pytest.mark.parametrize("call", CALLS)
async def test_a_call_that_docker_repeats_without_its_content_is_refused(
    plugin: DockerPlugin, call: str
) -> None:
    assert "agent was restarted" in refusal(call, await call_plugin(plugin, call, b""))


@pytest.mark.parametrize("call", CALLS)
async def test_unknown_endpoint_may_be_removed_but_not_used(plugin: DockerPlugin, call: str) -> None:
    is_use = call.rpartition(".")[2] in ("CreateEndpoint", "Join")
    reason = refusal(call, await call_plugin(plugin, call, CALLS[call]))
    assert bool(reason) == is_use
    if is_use:
        assert "again" in reason


@pytest.mark.parametrize(
    ("call", "body", "reason"),
    [
        (
            "NetworkDriver.CreateNetwork",
            NAMED | {"NetworkID": "../../net"},
            "is not the id of a Docker network",
        ),
        ("IpamDriver.RequestAddress", {"PoolID": "nonsense"}, "'nonsense' is not a subnet"),
        ("IpamDriver.RequestPool", {"Pool": "10.0.0.1/24"}, "did you mean 10.0.0.0/24?"),
        ("IpamDriver.RequestPool", {"Pool": "10.0.0.0/24", "SubPool": "10.0.0.0/26"}, "--ip-range"),
        (
            "IpamDriver.RequestPool",
            {"Pool": "10.0.0.0/24", "Options": {"plait.groups": "servers"}},
            "--ipam-opt plait.groups does nothing: use '--opt plait.groups=",
        ),
        (
            "NetworkDriver.CreateEndpoint",
            ABOUT | {"Options": {"groups": "servers"}},
            "did you mean plait.groups?",
        ),
        ("NetworkDriver.Unheard", {}, "is this version of Docker newer"),
    ],
)
async def test_values_that_can_t_be_are_named(
    plugin: DockerPlugin, call: str, body: dict[str, Any], reason: str
) -> None:
    assert reason in refusal(call, await call_plugin(plugin, call, body))


async def test_docker_hears_what_it_asks_before_anything_else(plugin: DockerPlugin) -> None:
    assert await call_plugin(plugin, "Plugin.Activate", b"") == {
        "Implements": ["NetworkDriver", "IpamDriver"]
    }
    scope = await call_plugin(plugin, "NetworkDriver.GetCapabilities", b"")
    of_swarm = json.loads((await plugin.answer_swarm("/NetworkDriver.GetCapabilities", b"")).body)
    assert (scope["Scope"], of_swarm["Scope"]) == ("local", "global")


async def test_endpoint_of_an_earlier_version_is_removed_when_docker_deletes_it(
    site: Site, plugin: DockerPlugin
) -> None:
    """The port has the endpoint's id as host name, and its link has no mark."""
    intent = Intent(site.store)
    await intent.hosts.create("h1")
    web = await intent.networks.create("web")
    made = await intent.ports.create(PortSpec(network="web", name="shop", host="h1"))
    device = Attachments(site).device_of(key_of(web.id, made.mac))
    port = await intent.ports.set(made.id, device=device, hostname=f"docker-{ENDPOINT[:12]}")
    site.engine.change([Change(Port, port.id, port)])
    assert await call_plugin(plugin, "NetworkDriver.DeleteEndpoint", ABOUT | {"EndpointID": "3" * 64}) == {}
    assert await intent.ports.list() == [port]
    assert await call_plugin(plugin, "NetworkDriver.DeleteEndpoint", ABOUT) == {}
    assert await intent.ports.list() == []
