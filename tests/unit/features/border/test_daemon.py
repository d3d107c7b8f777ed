"""GoBGP's configuration and log. The labs of the border show their effect."""

import errno
import json
import os
import signal
from unittest.mock import Mock

import pytest

from plait.features.border import routing_daemons
from plait.features.border.daemon import AddressMissing, BgpNeighbour, Daemon, configuration
from plait.features.border.endings import endings_in
from plait.features.border.faults import no_session


def test_gobgp_exports_only_the_routes_of_its_own_host():
    neighbours = [BgpNeighbour(address=f"192.0.2.{last}", asn=last, local_asn=65000) for last in (21, 22)]
    written = configuration("192.0.2.1", neighbours, ())
    applied = written["global"]["apply-policy"]["config"]
    policies = {policy["name"]: policy["statements"] for policy in written["policy-definitions"]}
    (statement,) = (statement for name in applied["export-policy-list"] for statement in policies[name])
    assert applied["default-export-policy"] == "reject-route"
    assert statement["conditions"] == {"bgp-conditions": {"route-type": "local"}}
    assert statement["actions"] == {"route-disposition": "accept-route"}


@pytest.mark.parametrize(
    ("entry", "says"),
    [
        (
            {"msg": "sent notification", "Data": "as number mismatch expected 7, received 9"},
            "is in AS 9, not 7",
        ),
        ({"msg": "sent notification", "Code": 2, "Subcode": 2}, "is in another AS, not 7"),
        (
            {"msg": "received notification", "Code": 2, "Subcode": 2},
            "(it sent notification 2/2, bad peer AS)",
        ),
        ({"msg": "sent notification", "Code": 3, "Subcode": 1}, "notification 3/1, bad UPDATE message)"),
        ({"msg": "Peer Down", "Reason": "read-failed"}, "(the connection broke)"),
        ({"msg": "received notification", "Code": 6, "Subcode": 7}, "has no session"),
    ],
)
def test_the_fault_quotes_why_a_session_has_ended(entry, says):
    neighbour = BgpNeighbour(address="192.0.2.21", asn=7, local_asn=65000)
    endings = dict(endings_in(["panic", "[]", json.dumps(entry | {"Key": neighbour.address})]))
    assert no_session(neighbour, endings.get(neighbour.address), vtep="", is_alone=True).problem.endswith(
        says
    )


def test_a_missing_address_is_no_fault_of_gobgp(tmp_path, monkeypatch):
    monkeypatch.setattr("shutil.which", lambda name: name)
    monkeypatch.setattr(
        "plait.net.transport.sockets.bound", Mock(side_effect=OSError(errno.EADDRNOTAVAIL, ""))
    )
    with pytest.raises(AddressMissing):
        Daemon(tmp_path / "agent.sock")._start("10.77.0.11", {})


@pytest.fixture
def files(tmp_path, monkeypatch):
    """FRR's and BIRD's files, by their names."""
    moved = [(tmp_path / path.name, *patterns) for path, *patterns in routing_daemons.FILES]
    monkeypatch.setattr(routing_daemons, "FILES", moved)
    return {path.name: path for path, *_ in moved}


@pytest.mark.parametrize(
    ("name", "text", "claims"),
    [
        ("daemons", 'bgpd=no\nospfd=yes\nbgpd_options="   -A 127.0.0.1"', False),
        ("daemons", "#bgpd=yes", False),
        ("daemons", 'bgpd=yes\nbgpd_options="   -A 127.0.0.1"\nzebra_options="-p 1"', True),
        ("daemons", 'bgpd="yes"\n#bgpd_options="-l 192.0.2.9"', True),
        ("daemons", 'bgpd=yes\nbgpd_options="-A 127.0.0.1 --listenon=192.0.2.11"', False),
        ("daemons", 'bgpd=yes\nbgpd_options="-p 0"', False),
        ("daemons", 'bgpd=yes\nbgpd_options="-l 192.0.2.1 -l 192.0.2.9"', True),
        ("daemons", 'bgpd=yes\nbgpd_options="-l 0.0.0.0"', True),
        ("daemons", 'bgpd=yes\nbgpd_options="--bgp_port=179"', True),
        ("bird.conf", "# protocol bgp uplink {\nprotocol ospf {}", False),
        ("bird.conf", "protocol bgp uplink {\n  # strict bind;\n}", True),
        ("bird.conf", "protocol bgp uplink {\n  strict bind no;\n}", True),
        ("bird.conf", "protocol bgp uplink {\n  strict bind yes;\n}", False),
    ],
)
def test_a_daemon_claims_the_port_if_it_will_listen_at_the_border_address(files, name, text, claims):
    files[name].write_text(text)
    assert any(routing_daemons.claim_times("192.0.2.1")) is claims


@pytest.mark.parametrize(
    ("has_listener", "claimed_at", "restarts"),
    [(True, None, False), (True, 1, False), (True, 3, True), (False, None, False), (False, 3, False)],
)
def test_sessions_of_the_last_release_end_only_to_leave_the_port_to_a_new_daemon(
    tmp_path, monkeypatch, files, has_listener, claimed_at, restarts
):
    neighbours = [BgpNeighbour(address=f"192.0.2.{last}", asn=7, local_asn=65000) for last in (21, 22)]
    running, daemon = configuration("192.0.2.1", neighbours[:1], ()), Daemon(tmp_path / "agent.sock")
    del running["neighbors"][0]["as-path-options"]
    running["global"]["config"] |= {} if has_listener else {"port": -1}
    daemon.folder.mkdir()
    for name, text in (("config", json.dumps(running)), ("pid", ""), ("log", "")):
        (daemon.folder / name).touch(mode=0o600)
        (daemon.folder / name).write_text(text)
    os.utime(daemon.folder / "pid", (2, 2))
    if claimed_at:
        files["daemons"].write_text("bgpd=yes")
        os.utime(files["daemons"], (claimed_at, claimed_at))
    for name in ("process", "stop", "_start"):
        monkeypatch.setattr(Daemon, name, Mock())
    daemon.ensure("192.0.2.1", neighbours, ())
    assert daemon.stop.called is restarts
    if not restarts:
        daemon.process.signal.assert_called_once_with(signal.SIGHUP)
        kept, new = json.loads((daemon.folder / "config").read_text())["neighbors"]
        assert (kept, "as-path-options" in new) == (running["neighbors"][0], True)
