"""`plait controller` and `plait host add`, without any switch."""

from pathlib import Path

import pytest
from tests.unit.cli.conftest import Cli

from plait.model.codec import encode
from plait.model.entities import Health
from plait.model.pool import Controller
from plait.store import keys
from plait.store.api import Put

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


def test_host_add_writes_the_files_and_prints_two_commands(pool: Cli) -> None:
    added = pool(*ADD)
    database, bridge = added.out.splitlines()
    assert database.endswith("set-manager ssl:192.0.2.1:6640 'ssl:[2001:db8::2]:6640'")
    assert bridge.endswith("set-controller br-int ssl:192.0.2.1:6653 'ssl:[2001:db8::2]:6653'")
    assert "fail_mode=secure" in bridge
    assert "health checks" in added.err
    assert sorted(each.name for each in Path("h4").iterdir()) == ["ca.crt", "host.crt", "host.key"]
    assert Path("h4/host.key").stat().st_mode & 0o777 == 0o600
    assert [each["drives"] for each in pool.ok("controller", "list", "-o", "json").json] == [0, 0]
    assert pool.audit() == []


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
