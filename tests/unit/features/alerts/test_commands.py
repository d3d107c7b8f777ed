"""`plait problem` and `plait notify`."""

import io
import time
from collections.abc import Iterator

import pytest
from tests.support.receiver import SECRET, Receiver
from tests.unit.cli.test_verdict import health, in_store

from plait.agent.faults import MAX_REPORTED, Faults
from plait.api.live import SharedVerdict
from plait.api.resources import RESOURCES
from plait.cluster.etcd import roles
from plait.cluster.recovery.standby import is_copied
from plait.features.alerts.model import NOTIFIES, Incident, JournalRecord
from plait.features.alerts.records import JOURNAL, RECEIVERS, outages_key
from plait.features.metrics.cluster import cluster_samples
from plait.features.metrics.exposition import text
from plait.model.codec import encode
from plait.model.entities import Host, LiveHost, Problem
from plait.model.health import fault_kinds
from plait.store import keys
from plait.store.api import Put
from plait.store.kinds import BUNDLED, has_trait

CLOSED = ("firewall-drops-port", "h1:published port 8080/tcp")


def closed(number: int) -> Problem:
    rule = {"rule": "drop", "tool": "nft", "table": "mine", "command_or_advice": "nft insert"}
    return fault_kinds.FIREWALL_DROPS_PORT(traffic=f"published port {number}/tcp", **rule).of("host", "h1")


@pytest.fixture(autouse=True)
def _host(plait) -> None:
    live = LiveHost(name="h1", vtep="192.0.2.1", abilities=(NOTIFIES,))
    plait.put(Put(keys.host("h1"), encode(live)), Put(keys.inventory("h1"), encode(Host(name="h1"))))
    plait.put(health("h1", closed(8080)))


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with Receiver().serving() as receiver:
        yield receiver


def states(plait) -> list[str]:
    return [row["state"] for row in plait.ok("problem", "list", "-o", "json").json]


def test_an_accepted_problem_stays_listed_and_leaves_each_verdict_well(plait) -> None:
    plait.ok("problem", "accept", *CLOSED, "--reason", "only by VPN")
    assert "which closes published port 8080/tcp\nall is well" in plait.ok("status").out
    status = plait.ok("status", "-o", "json").json
    assert (status["hosts"][0]["state"], status["accepted"][0]["reason"]) == ("ok", "only by VPN")
    for project, accepted in ((None, status["accepted"]), ("shop", [])):
        verdict = in_store(plait, lambda store, project=project: SharedVerdict(store).at(1, project))
        assert (verdict.well, verdict.accepted) == (True, accepted)
    metrics = text(in_store(plait, cluster_samples)).splitlines()
    assert {"plait_cluster_accepted_problems 1", 'plait_cluster_hosts{state="ok"} 1'} <= {*metrics}
    assert plait.audit() == []
    plait.ok("problem", "unaccept", *CLOSED)
    assert plait("status").code == 3


def test_an_acceptance_hides_no_other_problem(plait) -> None:
    plait.ok("problem", "accept", *CLOSED)
    plait.put(health("h1", closed(443)))
    assert states(plait) == ["warning", "absent"]
    plait.ok("problem", "accept", CLOSED[0], "h1")
    assert states(plait) == ["accepted", "absent"]
    faults = Faults("h1")
    faults.replace("firewall", map(closed, range(MAX_REPORTED)))
    faults.set("nat", fault_kinds.STALE_NAT(error="busy"))
    plait.put(health("h1", *faults.reported))
    assert plait("status").code == 3


def test_dozens_of_accepted_problems_of_a_host_leave_the_verdict_well(plait) -> None:
    plait.ok("problem", "accept", CLOSED[0], "h1")
    (faults := Faults("h1")).replace("firewall", map(closed, range(50)))
    plait.put(health("h1", *faults.reported))
    assert plait("status").code == 0


def test_each_misplaced_service_is_accepted_by_itself(plait) -> None:
    where = {"hosts": "h2", "container": "c", "state": "runs here"}
    db, web = (fault_kinds.SERVICE_MISPLACED(workload=name, **where) for name in ("shop/db", "shop/web"))
    (faults := Faults("h1")).set_component("containers", [db, "a label is wrong", web])
    plait.put(Put(keys.health("h1"), encode(faults.health())))
    plait.ok("problem", "accept", "containers", "h1:shop/db")
    problems = plait("status", "-o", "json").json["hosts"][0]["problems"]
    assert problems == [f"containers: {web}", "containers: a label is wrong"]


def test_a_notice_is_listed_but_leaves_the_status_well(plait) -> None:
    (faults := Faults("h1")).set("adoption", fault_kinds.ADOPTED_NETWORK_EMPTY(network="n", subnets="s"))
    assert faults.health().problems == ()
    plait.put(Put(keys.health("h1"), encode(faults.health())))
    assert "notice: h1: the adopted network 'n' has no containers" in plait.ok("status").out
    assert states(plait) == ["notice"]
    plait.ok("problem", "accept", "adopted-network-empty", "h1")
    assert "adopted" not in plait.ok("status").out


def test_an_acceptance_expires(plait, monkeypatch) -> None:
    plait.ok("problem", "accept", *CLOSED, "--for", "2h")
    assert states(plait) == ["accepted"]
    later = time.time() + 7201
    monkeypatch.setattr(time, "time", lambda: later)
    assert states(plait) == ["warning"]


def test_an_acceptance_with_the_code_of_maintenance_keeps_its_limit(plait, monkeypatch) -> None:
    done = plait("problem", "accept", "maintenance", "host:h1", "--force", "--for", "3000d")
    assert "ends after 30d" in done.err
    now = time.time()
    for days, state in ((29, "accepted"), (31, "warning")):
        monkeypatch.setattr(time, "time", lambda days=days: now + days * 86400)
        assert states(plait) == [state]


@pytest.mark.parametrize("reason", ["port\u00a08080", "\U0001f469\u200d\U0001f4bb knows"])
def test_a_reason_takes_the_text_that_a_title_takes(plait, reason) -> None:
    plait.ok("problem", "accept", *CLOSED, "--reason", reason)
    plait.ok("maintenance", "start", "h1", "--reason", reason)
    for kind in ("problem", "maintenance"):
        assert [row["reason"] for row in plait.ok(kind, "list", "-o", "json").json] == [reason]


def test_bad_input_changes_nothing(refused) -> None:
    refused("problem", "accept", *CLOSED, "--for", "3651d", code=2, says="can't last 3651d")
    refused("problem", "accept", *CLOSED, "--reason", "a\u202eb", code=2, says="the character '\\u202e'")
    refused("maintenance", "start", "h1", "--for", "31d", code=2, says="can't last 31d")
    for name in ("application:/", "application:default/"):
        refused("maintenance", "start", name, says="is neither a host nor an application")
    refused("problem", "accept", "host-dead", "h1", says="'h1' has no problem 'host-dead'")
    refused("problem", "accept", *CLOSED, "--for", "0", code=2, says="can't last 0 s")
    refused("problem", "accept", *CLOSED, "--reason", "a\nb", code=2, says="one line")
    refused("problem", "unaccept", *CLOSED, says="is not accepted")
    refused("notify", "set", code=2, says="is missing")
    refused("notify", "set", "topic", says="does not begin with https://")
    refused("notify", "test", says="no URL is set")


def test_the_history_has_both_journals_in_the_order_of_their_starts(plait) -> None:
    now = time.time()
    lasting = Incident(problem=closed(1), started=now - 8000)
    past = Incident(problem=closed(2), started=now - 9000, ended=now - 7000)
    for key, incident in ((JOURNAL, lasting), (outages_key("h1"), past)):
        plait.put(Put(key, encode(JournalRecord(incidents=(incident,)))))
    rows = plait.ok("problem", "history", "-o", "json").json
    assert [row["ended"] is None for row in rows] == [False, True]
    assert plait.ok("problem", "history", "--since", "1h", "-o", "json").json == rows[1:]


def test_a_url_is_stored_only_after_its_test_message(plait, refused, receiver, monkeypatch) -> None:
    receiver.answer = 404, {}
    refused("notify", "set", receiver.url, says="to 127.0.0.1 has failed (HTTP status 404)")
    receiver.answer = 200, {}
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(f"{receiver.url}\r\n".encode())))
    plait.ok("notify", "set", "-", "--type", "ntfy")
    plait.ok("notify", "set", "--heartbeat", receiver.url)
    assert [request.method for request in receiver.requests] == ["POST", "POST", "GET"]
    left = plait.ok("notify", "unset", "--heartbeat", "-o", "json").json
    assert (left["type"], left["heartbeat"]) == ("ntfy", None)
    plait.ok("notify", "unset")
    assert RECEIVERS not in plait.stored()


def test_the_url_is_in_no_answer_and_only_managers_write_it(plait, receiver) -> None:
    for command in (f"notify set {receiver.url}", "notify show -o json", "notify test", "export", "audit"):
        assert SECRET not in plait.ok(*command.split()).out
    assert [key for key, item in plait.stored().items() if SECRET.encode() in item.value] == [RECEIVERS]
    assert not has_trait(RECEIVERS, BUNDLED)
    assert not [resource for resource in RESOURCES if resource.command.startswith("notify")]
    writers = {
        role
        for role, ranges in roles.shared().items()
        for right in ranges
        if right.is_writable and right.first <= RECEIVERS < right.end
    }
    assert writers == {roles.MANAGER}


def test_a_recovery_keeps_the_urls_and_the_acceptances() -> None:
    assert is_copied(RECEIVERS)
    assert is_copied(keys.ACCEPTED_PROBLEMS)


def test_a_heartbeat_that_the_receiver_does_not_know_gets_a_warning(plait, receiver) -> None:
    receiver.answer, receiver.body = (200, {}), b"OK (not found)"
    answer = plait("notify", "set", "--heartbeat", receiver.url)
    assert (answer.code, "does not know this check" in answer.err, "sent" in answer.out) == (0, True, False)
    for receiver.body in (b"OK", b"x" * 5000):
        assert "heartbeat sent" in plait.ok("notify", "test").out


@pytest.mark.ci
def test_an_unknown_code_gets_a_warning_with_the_nearest_one(plait) -> None:
    assert "did you mean 'host-dead'?" in plait("problem", "accept", "host_dead", "h1", "--force").err
    assert not plait.ok("problem", "accept", "host-dead", "h1", "--force").err


def test_an_empty_history_names_the_step_for_a_lab(plait) -> None:
    assert "in a lab or on another store, run 'plait notify set'" in plait("problem", "history").err
