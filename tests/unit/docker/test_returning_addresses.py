"""The addresses for containers that Docker starts before it answers any request."""

from plait.docker.containers.roster import RosterEntry, returning_addresses
from plait.model.entities import FixedAddress


def entry(address, network="n", **settings):
    return RosterEntry(None, None, {network: (FixedAddress("s", address),)}, **settings)


def test_returning_containers_share_their_own_addresses_in_ascending_order():
    entries = [
        entry("10.0.0.2"),
        entry("10.0.0.3", restarts=True, fixed=("10.0.0.3",)),
        entry("10.0.0.4", "other", restarts=True),
        entry("10.0.0.10", restarts=True),
        entry("10.0.0.9", restarts=True),
    ]
    assert returning_addresses(entries, "n") == ("10.0.0.9", "10.0.0.10")
