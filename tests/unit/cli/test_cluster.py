"""`plait cluster` on machines that are none of a cluster's."""

from functools import partial

import pytest
from msgspec.structs import replace

from plait.cluster import files
from plait.model.cluster.membership import Admission
from plait.model.codec import decode, encode
from plait.model.entities import Port
from plait.store import keys
from plait.store.api import Put

TOKEN = f"plait-1-{'a' * 52}-{'b' * 26}-192.0.2.1:7950"


@pytest.fixture(autouse=True)
def no_member(tmp_path, monkeypatch) -> None:
    """Whatever this machine is a member of, no test may leave it."""
    monkeypatch.setattr(files, "Files", partial(files.Files, tmp_path / "etc"))


def test_a_store_without_a_cluster_says_how_to_make_one(plait) -> None:
    done = plait("cluster", "status")
    assert (done.code, done.out.split()[0]) == (0, "NAME")
    assert "'plait cluster init'" in done.err


@pytest.mark.parametrize(
    ("command", "says"),
    [
        (("join", TOKEN.replace("plait-1", "plait-0")), "this is not a join token"),
        (
            ("join", TOKEN.replace("plait-1", "plait-2")),
            "has format 2, and this Plait reads up to 1: upgrade",
        ),
        (("promote", TOKEN), "this host is not a member of a cluster"),
        (("promote", TOKEN[:40], TOKEN[40:]), "this host is not a member of a cluster"),
        (("join", TOKEN, "h2"), "this is not a join token"),
        (("leave",), "this host is not a member of a cluster"),
        (("demote",), "this host is not a manager"),
        (("token",), "this host is not a manager"),
        (("replace-authority",), "this host is not a manager"),
    ],
)
def test_commands_for_members_say_what_comes_first(refused, command: tuple[str, ...], says: str) -> None:
    refused("cluster", *command, says=says)


def test_a_token_lasts_for_a_duration_above_zero(refused) -> None:
    refused(
        "cluster",
        "token",
        "--lasts",
        "soon",
        code=2,
        says="time 'soon' can't be read: write seconds, or like 500ms, 5s, 2m, 1h or 1d",
    )
    refused("cluster", "token", "--lasts", "0m", code=2, says="a token can't last 0 s: choose 1s or more")


@pytest.mark.parametrize("flags", [(), ("--force",)])
def test_a_host_whose_join_ended_before_its_agent_ran_can_be_deleted(plait, flags: tuple[str, ...]) -> None:
    plait.put(Put(keys.admitted("h2"), b"{}"))
    plait.ok("host", "delete", "h2", *flags)
    assert keys.admitted("h2") not in plait.stored()
    assert "is not known" in plait("host", "delete", "h2", *flags).err


def test_a_dead_host_is_deleted_by_force_with_its_containers_but_not_with_its_machines(plait) -> None:
    plait.ok("network", "create", "web", "--subnet", "10.0.0.0/24")
    plait.ok("host", "create", "h2")
    plait.ok("port", "create", "app", "--network", "web", "--host", "h2")
    for key, item in plait.stored().items():
        if key.startswith((keys.PORTS, keys.BOUND)):
            plait.put(Put(key, encode(replace(decode(Port, item.value), workload="app"))))
    plait.ok("port", "create", "vm", "--network", "web", "--host", "h2")
    assert "still listed, because host 'h2' has 1 port" in plait.ok("host", "delete", "h2", "--force").out
    plait.ok("port", "set", "vm", "--no-host")
    assert plait.ok("host", "delete", "h2", "--force").out == "host h2 deleted\n"
    assert (plait.ok("host", "list", "-q").out, plait.ok("port", "list", "-q").out) == ("", "vm\n")
    plait.ok("audit")


@pytest.mark.parametrize(
    ("version", "is_enforced"), [("3.4.23", False), ("3.5.16", False), ("3.5.30", True), ("3.7.0", True)]
)
def test_members_are_shown_as_limited_only_if_etcd_enforces_that(plait, version, is_enforced) -> None:
    member = Admission(
        host="h2",
        public_key="00",
        permit="",
        address="192.0.2.2",
        expires_at=0,
        signed_by="",
        is_limited=True,
    )
    for each in (member, replace(member, host="h1", is_manager=True)):
        plait.put(Put(keys.admitted(each.host), encode(each)))
    plait.put(Put(keys.etcd_version("h1"), version.encode()), Put(keys.etcd_version("h2"), b"3.4.0"))
    rights = [each["rights"] for each in plait.ok("cluster", "status", "-o", "json").json]
    assert rights == ["all", "limited" if is_enforced else f"not enforced by etcd {version}"]
