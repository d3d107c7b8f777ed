"""A host whose switch falls silent. Only probes can withdraw it here: leases last for minutes, and
gossip is off.

`bench/run lost` has the times, with the default options.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from tests.lab.conftest import lab_name, refused_by_datapaths
from tests.lab.failures.outage import wait_forgotten

from plait.diagnose.status import HostOverview, overview
from plait.lab import netns
from plait.lab.host import BRIDGE, LabHost
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.wire.tunnel_probe import MAC

pytestmark = pytest.mark.slow

OPTIONS = {"lease_ttl_s": 300, "reach": "watch", "host_silence_s": 0.5}
PATIENCE_S = 60


@pytest.fixture(scope="module")
def cluster() -> Iterator[Lab]:
    """Three hosts whose store is a file: a host without a link still reaches it."""
    with Lab.up(lab_name(), hosts=3, cluster=True, store="sqlite") as lab:
        lab.start_agents(**OPTIONS)
        lab.network("blue", "10.0.0.0/24")
        for name in ("h1", "h3"):
            lab.endpoint(f"on-{name}", network="blue", host=name)
        yield lab


@contextmanager
def cut_off(lab: Lab, name: str) -> Iterator[None]:
    """Cut a host's link, once it has answered the others: one that never did is not missed."""
    others = [host for host in lab.hosts.values() if host.name != name]
    for host in others:
        # This brings the counters up to date: else echoes of an earlier test would count as new.
        host.switch.appctl("revalidator/purge")
    before = {host: returned_echoes(host) for host in others}
    wait_until(
        lambda: all(returned_echoes(host) >= count + 4 for host, count in before.items()),
        "two more rounds are answered",
        timeout_s=PATIENCE_S,
    )
    netns.ip_batch([f"link set {name} down"], namespace=lab.settings.fabric)
    try:
        yield
    finally:
        netns.ip_batch([f"link set {name} up"], namespace=lab.settings.fabric)


def returned_echoes(host: LabHost) -> int:
    flows = host.switch.ofctl("dump-flows", BRIDGE, f"tun_id=0,dl_dst={MAC.to_bytes(6).hex(':')}")
    return sum(map(int, re.findall(r"n_packets=(\d+)", flows)))


def status_of(lab: Lab, name: str) -> HostOverview:
    hosts = lab.frontend.run(lambda intent: overview(intent.store)).hosts
    return next(each for each in hosts if each.state.host.name == name)


def test_the_datapath_takes_the_flows_of_echoes(cluster: Lab) -> None:
    h1 = cluster.host("h1")
    wait_until(lambda: returned_echoes(h1) >= 8, "echoes are answered", timeout_s=PATIENCE_S)
    assert refused_by_datapaths(cluster) == []


def test_a_silent_host_stays_while_its_agent_denies(cluster: Lab) -> None:
    def is_settled() -> bool:
        logs = {name: host.agent_log.read_text() for name, host in cluster.hosts.items()}
        records = [status_of(cluster, name).state.live for name in cluster.hosts]
        is_missed = all("does not reply to probes" in logs[name] for name in ("h1", "h2"))
        is_denied = is_missed and all(
            f'"{name}"' in logs["h3"].partition("objecting")[2] for name in ("h1", "h2")
        )
        return is_denied and all(each and not each.misses and not each.denies for each in records)

    far = cluster.find_endpoint("on-h3")
    with cut_off(cluster, "h3"):
        wait_until(is_settled, "h3 has denied, and no host misses it any more", timeout_s=PATIENCE_S)
        wait_until(lambda: far.mac in cluster.host("h1").switch.ofctl("dump-flows", BRIDGE), "h1 leads to it")


def test_a_host_without_its_agent_is_withdrawn_only_while_its_switch_is_silent(cluster: Lab) -> None:
    near, far = cluster.find_endpoint("on-h1"), cluster.find_endpoint("on-h3")
    wait_until(lambda: near.reaches(far.v4), "h1 reaches h3")
    cluster.host("h3").kill_agent()
    with cut_off(cluster, "h3"):
        wait_forgotten(cluster, far)
        lost = status_of(cluster, "h3")
        assert (lost.condition, lost.unknown) == ("dead", 1)
        assert "answers no probes from h1 and h2" in lost.problems[0]
        wait_until(
            lambda: cluster.frontend.run(lambda intent: intent.hosts.get("h3")).lost_by == ("h1", "h2"),
            "a read of this one host has the verdict, too",
            timeout_s=PATIENCE_S,
        )
    wait_until(lambda: near.reaches(far.v4), "its switch alone brings it back", timeout_s=PATIENCE_S)
