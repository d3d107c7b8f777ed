"""`plait controller` and `plait host add`, without any switch."""

import asyncio
from pathlib import Path

import pytest
from tests.unit.cli.conftest import Cli

from plait.intent import Intent
from plait.model.cluster.pool import WITHOUT_WATCH, Controller, PoolMember
from plait.model.codec import encode
from plait.model.entities import Health, LiveHost
from plait.model.health import fault_kinds
from plait.runtime.tasks import closed_after
from plait.store import keys
from plait.store.api import Put
from plait.store.open import open_store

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


def test_status_reports_that_a_host_does_not_call_and_no_feature_that_nothing_needs(pool: Cli) -> None:
    pool(*ADD, "--datapath", "netdev")
    status = pool("status")
    assert status.code == 3
    assert "h4: not connected to a controller" in status.out
    assert "no agent" not in status.out
    assert (
        pool("status", "-o", "json").json["hosts"][0]["lacks"]
        == pool.ok("host", "show", "h4", "-o", "json").json["lacks"]
    )


def notices(pool: Cli, code: str) -> list[str]:
    return [line for line in pool("status").out.splitlines() if line.startswith("notice: ") and code in line]


@pytest.mark.parametrize(
    ("options", "commands", "feature"),
    [
        ("", "", None),
        ("", "service create lb --network web --port 80; backend add lb one", None),
        ("", "service create lb --network web --port 80 --health tcp; backend add lb one", "health checks"),
        ("", "service create lb --network web --port 80 --health tcp; backend add lb far", None),
        ("", "metadata set one --instance one", "metadata"),
        ("", "host-uplink enable web", "the host uplink"),
        ("", "host-uplink enable", None),
        ("--docker", "host-uplink enable web", None),
        ("--datapath netdev", "", "isolated devices"),
        ("", "group create closed; port set one --group closed", None),
        ("--datapath netdev", "group create closed; port set one --group closed", "flushes of cached flows"),
    ],
)
def test_status_names_a_missing_feature_only_if_a_port_needs_it(
    pool: Cli, options, commands, feature
) -> None:
    pool(*ADD, *options.split())
    pool("network", "create", "web", "--subnet", "10.0.0.0/24")
    pool("port", "create", "one", "--network", "web", "--host", "h4", "--device", "one")
    pool("port", "create", "far", "--network", "web")
    for command in filter(None, commands.split(";")):
        done = pool(*command.split())
        assert done.code == 0, done.err
    found = notices(pool, f"h4: no agent, so without {feature or ''}")
    assert ["for 1 port (one)" in line for line in found] == ([True] if feature else [])


def test_a_controller_that_is_down_is_a_notice_until_it_is_retired(pool: Cli) -> None:
    def states(*options: str) -> dict[str, str]:
        return {
            row["name"]: row["state"] for row in pool.ok("controller", "list", *options, "-o", "json").json
        }

    pool(*ADD)
    member = PoolMember(name="c3", targets=("ssl:192.0.2.3:6640", "ssl:192.0.2.3:6653"))
    pool.put(Put(keys.pool_member("c3"), encode(member)))
    assert (states().keys(), states("--all")["c3"]) == ({"c1", "c2"}, "down")
    (notice,) = notices(pool, "controller c3: not running")
    for _ in range(2):
        pool.ok(*notice.split("'")[-2].split()[1:])
    assert (states("--all")["c3"], notices(pool, "controller")) == ("retired", [])
    assert pool.audit() == []


@pytest.mark.parametrize(("name", "reason"), [("c1", "is running"), ("c9", "not known"), ("a/b", "'a/b'")])
def test_only_a_stopped_member_is_retired(pool: Cli, name: str, reason: str) -> None:
    before, refused = pool.stored(), pool("controller", "retire", name)
    assert (refused.code, refused.err.count("\n"), pool.stored()) == (1, 1, before)
    assert reason in refused.err


def test_status_names_the_hosts_that_a_controller_could_not_take_over(pool: Cli) -> None:
    pool(*ADD)
    assert notices(pool, "controller") == []
    called = Controller(name="c1", address="192.0.2.1", authority="", callers=("h4",))
    pool.put(Put(keys.controller("c1"), encode(called)))
    (notice,) = notices(pool, "controller")
    assert "controller c2: can't take over 1 host (h4)" in notice


def test_why_knows_that_a_host_without_docker_has_no_host_uplink(pool: Cli) -> None:
    pool(*ADD)
    pool.put(Put(keys.host("h4"), encode(LiveHost(name="h4", vtep="192.0.2.4"))))
    pool("network", "create", "web", "--subnet", "10.0.0.0/24")
    pool("host-uplink", "enable", "web")
    pool("port", "create", "one", "--network", "web", "--host", "h4", "--device", "one")
    assert "can't have the host uplink" in pool("why", "one", "198.51.100.10").out


def test_why_knows_that_an_earlier_port_lacks_the_host_uplink(pool: Cli) -> None:
    async def upgrade() -> None:
        async with closed_after(open_store(pool.url)) as store:
            await Intent(store).ports.set("one", lacks_host_uplink=True)

    pool(*ADD)
    pool.put(Put(keys.host("h4"), encode(LiveHost(name="h4", vtep="192.0.2.4", abilities=("host uplink",)))))
    pool("network", "create", "web", "--subnet", "10.0.0.0/24")
    pool("host-uplink", "enable", "web")
    pool("port", "create", "one", "--network", "web", "--host", "h4", "--device", "one")
    asyncio.run(upgrade())
    assert "older than the host uplink" in pool("why", "one", "198.51.100.10").out


@pytest.mark.parametrize(("port", "version"), [("8080/tcp", 4), ("8080/tcp", 6), ("8080/udp", 4)])
def test_why_knows_that_a_host_keeps_an_earlier_published_port_closed(
    pool: Cli, port: str, version: int
) -> None:
    notice = fault_kinds.PORT_KEPT_CLOSED(port=port, version=version, rule="-j DROP").of("host", "h4")
    live = LiveHost(name="h4", vtep="192.0.2.4", abilities=("host uplink",), addresses=("192.0.2.4",))
    pool(*ADD)
    pool.put(Put(keys.host("h4"), encode(live)))
    pool.put(Put(keys.health("h4"), encode(Health(host="h4", notices=(notice,)))))
    pool("network", "create", "web", "--subnet", "10.0.0.0/24")
    pool("host-uplink", "enable", "web")
    pool("port", "create", "one", "--network", "web", "--host", "h4", "--device", "one")
    pool.ok("publish", "one", "8080:80")
    answer = pool("why", "--from-outside", "198.51.100.10", "192.0.2.4", "--port", "8080").out
    assert ("stays closed" if (port, version) == ("8080/tcp", 4) else "is not ready") in answer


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
