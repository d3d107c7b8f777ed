"""`plait forward` from a laptop, by the API on one host, to an endpoint on another."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.lab.conftest import lab_name
from tests.lab.forward.laptop import accepted, assert_transfers, listener_in, redis_in, site_of

from plait.lab.lab import Lab


@pytest.fixture
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=2, cluster=True) as lab:
        lab.start_agents()
        lab.network("web", "10.0.0.0/24", "fd00:10::/64")
        yield lab


def test_a_laptop_reaches_a_database_behind_a_closed_security_group(lab: Lab, tmp_path: Path) -> None:
    group = lab.frontend.run(lambda intent: intent.groups.create("forwarded", isolated=True))
    db = lab.endpoint("db", network="web", host="h2", groups=(group.id,), hostname="database")
    with site_of(lab, tmp_path) as site:
        name, token = site.token()
        with site.forward("database:6379", site.laptop(token)) as forward:
            assert forward.row["leads_to"] == f"port {db.name!r} on host 'h2'"
            assert forward.redis("ping") == ""
            forward.reported("accepts no connection at TCP port 6379 (connection refused)")
            with redis_in(db, tmp_path):
                assert (forward.redis("set", "a", "1"), forward.redis("incr", "a")) == ("OK", "2")
            with (
                listener_in(db, db.v6, 6379) as listener,
                forward.connect() as client,
                accepted(listener) as server,
            ):
                assert_transfers(client, server, 3_000_000)
                assert_transfers(server, client, 2_000_000)
            lines = site.audited(name, 4)
    assert [line["connection"]["end"] for line in lines] == ["refused", "closed", "closed", "closed"]
    bulk = max(lines, key=lambda line: line["connection"]["sent_bytes"])
    assert (bulk["from"], bulk["command"]) == (lab.settings.underlay_address(0), ["forward", "database:6379"])
    expected = {"port": db.name, "host": "h2", "sent_bytes": 3_000_000, "received_bytes": 2_000_000}
    assert bulk["connection"].items() >= expected.items()
