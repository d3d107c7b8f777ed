"""A running cluster moves to another database, or its database fails: no packet is lost."""

import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import pytest
from tests.contract.chosen import CHOSEN
from tests.lab.conftest import lab_name
from tests.lab.failures.test_unknown_store import held, plait, restart

from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from plait.store import keys

pytestmark = [
    pytest.mark.skipif(not CHOSEN, reason="`make databases` runs it"),
    pytest.mark.parametrize("kind", CHOSEN or ["none"]),
]


@contextmanager
def cluster(store: str, **options: float) -> Iterator[Lab]:
    """Two hosts with an endpoint each."""
    with Lab.up(lab_name(), hosts=2, store=store, cluster=True) as lab:
        lab.start_agents(**options)
        lab.network("blue", "10.0.0.0/24")
        one, two = (lab.endpoint(f"on-{host}", network="blue", host=host) for host in lab.hosts)
        wait_until(lambda: one.reaches(two.v4), "the endpoints reach each other")
        yield lab


@contextmanager
def no_loss(lab: Lab, to: str = "on-h2") -> Iterator[Pinger]:
    """Send 100 pings a second. Plug no port meanwhile: on a busy machine that alone loses some."""
    pings = Pinger(lab.find_endpoint("on-h1").namespace, [lab.find_endpoint(to).v4], interval_s=0.01).start()
    assert pings.wait_answered(10)
    yield pings
    assert pings.wait_answered(10)
    report = pings.stop(wait_s=5)
    assert report.lost == 0, report


def states(lab: Lab, store: str) -> dict[str, str] | None:
    """Return the state of each host; None unless the store answers and reports a problem."""
    with suppress(AssertionError):
        status = json.loads(plait(lab, "status", "--store", store, "-o", "json", codes=(3,)))
        return {host["host"]: host["state"] for host in status["hosts"]}
    return None


def alive(lab: Lab) -> int:
    return len(lab.frontend.run(lambda intent: intent.store.snapshot(keys.HOSTS)).items)


def test_hosts_move_to_another_database_one_by_one(kind: str) -> None:
    with cluster("sqlite") as lab:
        new = lab.storage.serve(kind, 7000)
        wait_until(lambda: states(lab, new) == {}, "the new store serves", timeout_s=90)
        with no_loss(lab):
            assert "h1, h2" in plait(lab, "store", "copy", lab.settings.store_url, new)
            # Without any grace, only the copied record keeps the way to h2.
            restart(lab.host("h1"), store=new, reach_grace_s="0")
            wait_until(lambda: not alive(lab), "the leases in the old store have ended", timeout_s=60)
            wait_until(lambda: states(lab, new) == {"h1": "ok", "h2": "degraded"}, "only h1 has moved")
            wait_until(lambda: "has moved" in held(lab).get("h2", ""), "h2 is named as left behind")
            restart(lab.host("h2"), store=new)
            plait(lab, "status", "--store", new, "--wait", "60")
        plait(lab, "port", "plug", "vm", "--network", "blue", "--tap", "--store", new)
        plait(lab, "audit", "--store", new)


def test_an_outage_that_outlasts_the_leases_loses_no_packet(kind: str) -> None:
    with cluster(kind) as lab:
        with no_loss(lab) as pings:
            lab.storage.stop()
            assert pings.wait_answered(1200, timeout_s=90)
            lab.storage.start()
            plait(lab, "status", "--wait", "60")
        three = lab.endpoint("three", network="blue", host="h2")
        wait_until(lambda: lab.find_endpoint("on-h1").reaches(three.v4), "a new endpoint is reached")


def test_lost_commits_hold_the_hosts_and_a_doubled_address_is_named(kind: str) -> None:
    with cluster(kind) as lab:
        data, backup = lab.directory / kind, lab.directory / "backup"
        lab.storage.stop()
        shutil.copytree(data, backup)
        lab.storage.start()
        plait(lab, "status", "--wait", "60")
        one, lost = lab.find_endpoint("on-h1"), lab.endpoint("lost", network="blue", host="h2")
        wait_until(lambda: one.reaches(lost.v4), "the new endpoint is reached")
        with no_loss(lab, to="lost"):
            lab.storage.stop()
            shutil.rmtree(data)
            backup.rename(data)
            lab.storage.start()
            logs = [host.agent_log for host in lab.hosts.values()]
            noticed = "unknown store" if kind == "etcd" else "has lost commits"
            wait_until(lambda: all(noticed in log.read_text() for log in logs), "both notice")
            plait(lab, "port", "create", "rival", "--network", "blue")
            url = lab.settings.agents_store_url
            wait_until(lambda: states(lab, url) == {"h1": "held", "h2": "held"}, "both hold", timeout_s=60)
            doubled = f"address {lost.v4} of port 'lost' is a duplicate"
            wait_until(lambda: doubled in held(lab)["h2"], doubled)
        plait(lab, "store", "accept", "--all")
        plait(lab, "status", "--wait", "60")
        wait_until(lambda: not one.reaches(lost.v4), "the lost port has no flows")
        plait(lab, "audit")
