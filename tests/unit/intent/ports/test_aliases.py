"""A port has more aliases than one commit has room for keys."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from tests.earlier import unpack
from tests.releases.replay import LAST_RELEASE

from plait.diagnose.targets import _ports_named
from plait.intent import Intent, PortSpec, ServiceSpec, Taken
from plait.intent.lookup.network_view import load
from plait.intent.ports.dns_names import check_service
from plait.intent.ports.port_spec import MAX_ALIASES
from plait.model.codec import decode, encode
from plait.model.entities import Port
from plait.model.networks.dns_names import names_of_port
from plait.model.security.policy import Protocol
from plait.model.services import ServicePort
from plait.store import keys
from plait.store.api import Conflict
from plait.store.kinds import records_of

SITES = tuple(f"site{number}.example.com" for number in range(MAX_ALIASES))
HTTP = (ServicePort(Protocol.TCP, 80, 80),)


@pytest.fixture
async def proxy(intent: Intent) -> Port:
    await intent.hosts.create("h1")
    await intent.networks.create("web", subnets=["10.0.0.0/24"])
    return await intent.ports.create(PortSpec(network="web", name="proxy", host="h1", aliases=SITES))


async def test_all_aliases_are_stored_replaced_and_deleted(intent: Intent, proxy: Port) -> None:
    assert (await intent.ports.get("proxy")).aliases == SITES
    others = tuple(f"new.{name}" for name in SITES)
    await intent.ports.set("proxy", aliases=others)
    assert set(names_of_port(await intent.ports.get("proxy"))) == {"proxy", *others}
    await intent.ports.delete("proxy")
    assert not (await intent.store.snapshot(keys.called.prefix())).items


async def test_a_port_is_found_by_its_last_alias_and_by_no_other_name(intent: Intent, proxy: Port) -> None:
    network = await intent.networks.get("web")
    assert await _ports_named(intent.store, [network], SITES[-1]) == [proxy]
    assert await _ports_named(intent.store, [network], "other.example.com") == []


async def test_a_service_can_t_take_a_port_s_last_alias(intent: Intent, proxy: Port, refused) -> None:
    request = intent.services.create(ServiceSpec(name=SITES[-1], network="web", ports=HTTP))
    await refused(request, Taken, f"name {SITES[-1]!r} is taken by port 'proxy'")


async def test_a_service_can_t_take_an_alias_that_a_port_gets_meanwhile(intent: Intent, proxy: Port) -> None:
    service = await intent.services.create(ServiceSpec(name="shop", network="web", ports=HTTP))
    await intent.services.delete("shop")
    compares = await check_service(intent.store, await load(intent.store, "default", "web"), service)
    await intent.ports.set("proxy", aliases=(*SITES[:-1], "shop"))
    assert isinstance(await intent.store.commit(compares, []), Conflict)


async def test_an_alias_may_be_any_name_that_docker_allows(intent: Intent, proxy: Port) -> None:
    assert (await intent.ports.set("proxy", aliases=("web_", "a-.b", "c."))).aliases == ("web_", "a-.b", "c")


_IN_LAST_RELEASE = """
import json, sys
from msgspec.structs import replace
from plait.model.codec import decode, encode
from plait.model.entities import Port
from plait.store.kinds import records_of

port = decode(Port, sys.stdin.buffer.read())
changed = replace(port, enabled=False), replace(port, aliases=("only",))
print(json.dumps([sorted(records_of(port)), *(encode(each).decode() for each in changed)]))
"""


@pytest.mark.ci
async def test_the_last_release_derives_the_same_keys_and_keeps_all_aliases(
    proxy: Port, tmp_path: Path
) -> None:
    env = os.environ | {"PYTHONPATH": str(unpack(LAST_RELEASE.name, tmp_path))}
    output = subprocess.check_output([sys.executable, "-c", _IN_LAST_RELEASE], env=env, input=encode(proxy))
    derived, disabled, renamed = json.loads(output)
    assert derived == sorted(records_of(proxy))
    assert decode(Port, disabled.encode()).aliases == SITES
    assert decode(Port, renamed.encode()).aliases == ("only",)
