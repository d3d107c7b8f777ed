"""`plait controller` and `plait host add`, without any switch."""

import asyncio
from pathlib import Path

import pytest
from tests.unit.cli.conftest import Cli

from plait.intent import Intent
from plait.model.codec import encode
from plait.model.entities import Health, LiveHost
from plait.model.pool import WITHOUT_WATCH, Controller
from plait.store import keys
from plait.store.api import Put
from plait.store.open import open_store
from plait.tasks import closed_after

ADD = ("host", "add", "h4", "--underlay-address", "192.0.2.4", "--authority", "pool")


@pytest.fixture
def pool(plait: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Cli:
    """A store with two controllers; their authority is in ./pool."""
    monkeypatch.chdir(tmp_path)
    authority = plait.ok("controller", "init", "--authority", "pool", "-o", "json").json["fingerprint"]
    for name, address in (("c1", "192.0.2.1"), ("c2", "2001:db8::2")):
        plait.put(
            Put(keys.controller(name), encode(Controller(name=name, address=address, authority=authority)))
        )
    return plait


def test_host_add_writes_the_files_and_prints_the_script(pool: Cli) -> None:
    added = pool(*ADD)
    assert added.out == Path("h4/join.sh").read_text()
    assert Path("h4/host.key").read_text() in added.out
    assert not {"\t", "\r"} & set(added.out)
    assert "warning" not in added.err
    database, bridge = pool(*ADD, "--replace", "-o", "json").json["commands"]
    assert database.endswith("set-manager ssl:192.0.2.1:6640 'ssl:[2001:db8::2]:6640'")
    assert bridge.endswith("set-controller br-int ssl:192.0.2.1:6653 'ssl:[2001:db8::2]:6653'")
    assert "fail_mode=secure" in bridge
    assert "health checks" in added.err
    assert sorted(each.name for each in Path("h4").iterdir()) == ["ca.crt", "host.crt", "host.key", "join.sh"]
    assert {Path("h4", name).stat().st_mode & 0o777 for name in ("host.key", "join.sh")} == {0o600}
    assert [each["drives"] for each in pool.ok("controller", "list", "-o", "json").json] == [0, 0]
    assert pool.audit() == []


@pytest.mark.parametrize(
    ("live", "reason"),
    [
        ({"vtep": "192.0.2.1"}, None),
        ({"vtep": "198.19.0.1", "encryption": "wireguard"}, "can't encrypt"),
        ({"vtep": "2001:db8::1"}, "differ in the IP version"),
        ({"vtep": "192.0.2.4"}, "both have the address"),
        ({"vtep": "192.0.2.1", "abilities": (WITHOUT_WATCH,)}, "only the reach plane watch"),
    ],
)
def test_host_add_first_names_the_hosts_that_are_not_reached(pool: Cli, live, reason) -> None:
    pool.put(Put(keys.host("h1"), encode(LiveHost(name="h1", **live))))
    added = pool(*ADD)
    first = added.err.splitlines()[0]
    assert (added.code, first.startswith("warning: h4 can't reach")) == (0, reason is not None)
    assert (reason or "lacks") in first


def test_status_names_what_a_host_lacks_and_that_it_does_not_call(pool: Cli) -> None:
    pool(*ADD, "--datapath", "netdev")
    status = pool("status")
    assert status.code == 3
    assert "h4: not connected to a controller" in status.out
    assert "h4: no agent, so without isolated devices" in status.out
    assert (
        pool("status", "-o", "json").json["hosts"][0]["lacks"]
        == pool.ok("host", "show", "h4", "-o", "json").json["lacks"]
    )


def test_why_knows_that_a_container_leaves_by_its_hosts_gateway(pool: Cli) -> None:
    async def note_gateway() -> None:
        async with closed_after(open_store(pool.url)) as store:
            await Intent(store).ports.set("one", foreign_networks=("docker_gwbridge",))

    pool(*ADD)
    pool.put(Put(keys.host("h4"), encode(LiveHost(name="h4", vtep="192.0.2.4"))))
    pool("network", "create", "web", "--subnet", "10.0.0.0/24")
    pool("host-uplink", "enable", "web")
    pool("port", "create", "one", "--network", "web", "--host", "h4", "--device", "one")
    assert "can't have the host uplink" in pool("why", "one", "198.51.100.10").out
    asyncio.run(note_gateway())
    answer = pool("why", "one", "198.51.100.10").out
    assert "can't have the host uplink" not in answer
    assert "Docker and the firewall of host 'h4' decide" in answer


@pytest.mark.parametrize(
    ("foreign", "answer"),
    [((), "older than the host uplink"), (("docker_gwbridge",), "Docker and the firewall")],
)
def test_why_knows_that_an_earlier_port_lacks_the_host_uplink(
    pool: Cli, foreign: tuple[str, ...], answer: str
) -> None:
    async def upgrade() -> None:
        async with closed_after(open_store(pool.url)) as store:
            await Intent(store).ports.set("one", foreign_networks=foreign, lacks_host_uplink=True)

    pool(*ADD)
    pool.put(Put(keys.host("h4"), encode(LiveHost(name="h4", vtep="192.0.2.4", abilities=("host uplink",)))))
    pool("network", "create", "web", "--subnet", "10.0.0.0/24")
    pool("host-uplink", "enable", "web")
    pool("port", "create", "one", "--network", "web", "--host", "h4", "--device", "one")
    asyncio.run(upgrade())
    assert answer in pool("why", "one", "198.51.100.10").out


def test_host_delete_leaves_nothing_of_a_driven_host_in_the_pool(pool: Cli) -> None:
    pool(*ADD)
    pool.put(Put(keys.claim("h4"), b"c1"), Put(keys.health("h4"), encode(Health(host="h4"))))
    assert pool.ok("host", "show", "h4", "-o", "json").json["controller"] == "c1"
    pool.ok("host", "delete", "h4")
    assert [key for key in pool.stored() if key.endswith("/h4")] == [keys.written("h4")]


def test_a_host_is_added_again_only_by_replace(pool: Cli) -> None:
    pool(*ADD)
    key = Path("h4/host.key").read_bytes()
    assert "--replace" in pool(*ADD).err
    assert Path("h4/host.key").read_bytes() == key
    assert pool(*ADD, "--replace").code == 0
    assert Path("h4/host.key").read_bytes() != key


@pytest.mark.parametrize(
    ("more", "reason"),
    [
        (("--underlay-address", "nowhere"), "'nowhere'"),
        (("--underlay-mtu", "100"), "underlay MTU 100 is out of range"),
        (("--bridge", "a/b"), "'a/b'"),
        (("--bridge-mapping", "office"), "physical:bridge"),
        (("--bridge-mapping", "office:br-int"), "own bridge"),
        (("--authority", "missing"), "no CA in missing"),
        (("--authority", "other"), "is not that of controller 'c1'"),
        (("--authority", "damaged"), "is damaged"),
        (("--files", "pool/ca.crt/h4"), "can't be written"),
        (("--files", "pool"), "holds the CA's key"),
    ],
)
def test_bad_input_gets_one_line_and_changes_nothing(pool: Cli, more: tuple[str, ...], reason: str) -> None:
    for folder in ("other", "damaged"):
        pool.ok("controller", "init", "--authority", folder)
    Path("damaged/ca.key").write_text("no key")
    options = dict((ADD[3:5], ADD[5:7], more))
    before, refused = pool.stored(), pool(*ADD[:3], *(f"{name}={value}" for name, value in options.items()))
    assert (refused.code, refused.err.count("\n"), pool.stored()) == (1, 1, before)
    assert reason in refused.err
    assert not Path("h4").exists()


def test_a_host_with_an_agent_is_not_added(pool: Cli) -> None:
    pool.put(Put(keys.health("h4"), encode(Health(host="h4"))))
    assert "has an agent" in pool(*ADD).err


def test_an_authority_is_not_made_twice(pool: Cli) -> None:
    assert "already has a CA" in pool("controller", "init", "--authority", "pool").err
