"""`plait mirror`, and what becomes of a mirror when its ports go."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.unit.cli.made_once import made_once

from plait.features.mirrors.model import MAX_NETWORKS, MAX_SOURCES
from plait.model.checks import Invalid
from plait.model.underlay.collectors import collector, collector_of
from plait.store import keys


@pytest.fixture(autouse=True)
@made_once
def things(plait) -> None:
    for network in ("web", "db"):
        plait.ok("network", "create", network, "--subnet", "10.0.0.0/24")
    for port, network in (("a", "web"), ("b", "web"), ("ids", "db")):
        plait.ok("port", "create", port, "--network", network)
    plait.ok("-p", "other", "network", "create", "theirs", "--vni", "77")
    plait.ok("-p", "other", "port", "create", "secret", "--network", "theirs", "--no-address")
    plait.ok("mirror", "create", "watch", "--port", "a", "--port", "b", "--to", "ids")


def shown(plait, *fields: str) -> tuple[object, ...]:
    assert plait.audit() == []
    row = plait.ok("mirror", "show", "watch", "-o", "json").json
    return tuple(row[field] for field in fields)


def test_a_mirror_is_listed_and_changed(plait) -> None:
    assert plait.ok("mirror", "list").out.splitlines()[1].split()[:2] == ["watch", "a,b"]
    plait.ok("mirror", "set", "watch", "--network", "db", "--direction", "egress")
    assert shown(plait, "ports", "networks", "direction", "to") == (["a", "b"], ["db"], "egress", "ids")
    plait.ok("mirror", "set", "watch", "--no-ports", "--collector", "vxlan://[FD00::9]")
    assert shown(plait, "ports", "to", "collector") == ([], None, "vxlan://[fd00::9]:4789")
    plait.ok("mirror", "set", "watch", "--to", "a", "--disabled")
    assert shown(plait, "to", "collector", "enabled") == ("a", None, False)
    assert not any("/mirror/" in key for key in plait.stored() if key.startswith(keys.NETWORKS))


def test_a_deleted_mirror_leaves_no_record(plait) -> None:
    plait.ok("mirror", "delete", "watch", "watch")
    assert plait.audit() == []
    assert not any("mirror" in key for key in plait.stored())


def test_a_deleted_port_or_network_leaves_the_mirror(plait) -> None:
    plait.ok("mirror", "set", "watch", "--network", "web")
    plait.ok("port", "delete", "a", "ids")
    assert shown(plait, "ports", "networks", "to") == (["b"], ["web"], None)
    plait.ok("network", "delete", "web", "--force")
    assert shown(plait, "ports", "networks") == ([], [])


@pytest.mark.ci
def test_the_largest_mirror_is_replaced_in_one_commit(plait) -> None:
    halves: tuple[list[str], list[str]] = [], []
    for number in range(2 * MAX_NETWORKS):
        plait.ok("network", "create", f"n{number}")
        count = MAX_SOURCES // MAX_NETWORKS
        plait.ok("port", "create", f"p{number}", "--network", f"n{number}", "--count", str(count))
        halves[number % 2].extend(f"--port=p{number}-{each + 1}" for each in range(count))
    for half in halves:
        plait.replaces("mirror", "set", "watch", *half)
    assert len(*shown(plait, "ports")) == MAX_SOURCES
    assert f"at most {MAX_SOURCES}" in plait("mirror", "set", "watch", *halves[0], "--port=a").err


@pytest.mark.parametrize(
    ("arguments", "code", "says"),
    [
        ("create m --to ids", 2, "no source"),
        ("create m --port a", 2, "has no destination"),
        ("create watch --port a --to ids", 1, "already"),
        ("create m --port a --to a", 1, "can't be one of its sources"),
        ("create m --port a --to ids --collector gre://192.0.2.9", 1, "choose one"),
        ("create m --port secret --to ids", 1, "no port 'secret'"),
        ("create m --port a --to secret", 1, "no port 'secret'"),
        ("create m --network theirs --to ids", 1, "no network 'theirs'"),
        ("create m --port a --to ids --vni 77", 1, "VNI 77 is taken by network"),
        ("create m --port a --to ids --vni 0", 1, "out of range"),
        ("create m --port a --collector 192.0.2.9", 1, "write gre://ADDRESS"),
        ("create m --port a --collector gre://224.0.0.9", 1, "not the address of another machine"),
        ("create m --port a --collector gre://192.0.2.9:47", 1, "does not take"),
        ("create m --port a --collector erspan://192.0.2.9/1024", 1, "0 to 1023"),
        ("create m --port a --collector vxlan://192.0.2.9:0", 1, "1 to 65535"),
        ("set watch", 2, "nothing to change"),
        ("set watch --to a", 1, "can't be one of its sources"),
        ("set watch --port a --no-ports", 2, "contradict"),
        ("delete watch missing", 1, "no mirror 'missing'"),
    ],
)
def test_bad_input_is_refused_in_one_line(refused, arguments: str, code: int, says: str) -> None:
    refused("mirror", *arguments.split(), code=code, says=says)


def test_a_port_of_another_project_is_refused_by_its_id_too(plait, refused) -> None:
    id = plait.ok("-p", "other", "port", "show", "secret", "-o", "json").json["id"]
    refused("mirror", "set", "watch", "--port", id, says="there is no port")


def test_a_port_is_in_four_mirrors_at_most(plait, refused) -> None:
    for name in ("two", "three", "four"):
        plait.ok("mirror", "create", name, "--port", "a", "--collector", "gre://192.0.2.9")
    refused("mirror", "create", "five", "--port", "a", "--to", "b", says="port 'a' is in 4 mirrors")


_PARTS = (
    "gre",
    "erspan",
    "vxlan",
    "://",
    "[",
    "]",
    ":",
    "/",
    "#",
    "%x",
    "192.0.2.9",
    "fd00::9",
    "7",
    "99999",
    "٣",
)


@given(
    st.lists(st.sampled_from(_PARTS), max_size=8).map("".join), st.sampled_from(["", "gre://", "vxlan://"])
)
def test_a_collector_is_refused_or_has_one_canonical_text(text: str, before: str) -> None:
    try:
        found = collector(before + text, 5000)
    except Invalid:
        return
    assert collector(found.url, 5000) == collector_of(found.id) == found
