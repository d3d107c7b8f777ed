"""GoBGP's configuration and log. The labs of the border show their effect."""

import errno
import json
from unittest.mock import Mock

import pytest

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
