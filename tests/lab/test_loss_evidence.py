"""A lab gives its switches the processor, and says why it has lost a packet."""

import os
import re
import signal
from pathlib import Path

import pytest
from tests.soak.bad_line import bad_line

from plait.lab import netns
from plait.lab.host import UNDERLAY_LINK
from plait.lab.lab import uses_kernel_datapath
from plait.lab.pinger import Pinger
from plait.lab.streams import TcpStream
from plait.lab.waiting import wait_until


def test_a_switch_has_its_priority_also_among_sessions(bare):
    for daemon in ("ovs-vswitchd", "ovsdb-server"):
        pid = bare.journal.process(f"h1/{daemon}").id.pid
        assert {os.getpriority(os.PRIO_PROCESS, int(task)) for task in os.listdir(f"/proc/{pid}/task")} == {
            -10
        }
        if Path("/proc/self/autogroup").exists():
            assert Path(f"/proc/{pid}/autogroup").read_text().endswith(" nice -10\n")


def test_a_report_has_the_error_of_a_request_that_was_never_sent(bare, caplog):
    report = Pinger(bare.host("h1").namespace, ["198.51.100.77"]).run(count=2, wait_s=0)
    assert "2 could not be sent: Network is unreachable" in str(report)
    assert str(report) in caplog.messages, "pytest shows it, whatever the assertion"


def watched_pings(lab, **options):
    pings = Pinger(lab.host("h1").namespace, [lab.host("h2").address], **options).start()
    wait_until(lambda: len(pings._watcher._samples) > 2, "the switches were sampled")
    return pings


def send_more(pings, count):
    wanted = pings.sent + count
    wait_until(lambda: pings.sent >= wanted, "the requests are sent")


def test_a_report_names_the_link_that_went_down_and_the_wait_for_a_processor(bare):
    assert Pinger(bare.host("h1").namespace, [bare.host("h2").address], interval_s=0.2).is_answered(tries=50)
    pings = watched_pings(bare, interval_s=0.01)
    netns.ip_batch(["link set h2 down"], namespace=bare.settings.fabric)
    send_more(pings, 10)
    netns.ip_batch(["link set h2 up"], namespace=bare.settings.fabric)
    report = str(pings.stop())
    assert re.search(rf"-h2, from .* waited \d+ ms for a processor.* links changed: {UNDERLAY_LINK}", report)
    assert not re.search("-h1, .*links changed", report)


@pytest.mark.skipif(
    uses_kernel_datapath(), reason="the kernel's datapath takes packets from devices without sockets"
)
def test_a_report_counts_the_drops_at_the_socket_of_a_stalled_switch(bare):
    assert Pinger(bare.host("h1").namespace, [bare.host("h2").address], interval_s=0.2).is_answered(tries=50)
    switch, pings = bare.journal.process("h2/ovs-vswitchd").id, watched_pings(bare, size_bytes=1400)
    switch.signal(signal.SIGSTOP)
    try:
        send_more(pings, int(Path("/proc/sys/net/core/rmem_default").read_text()) // 1000)
    finally:
        switch.signal(signal.SIGCONT)
    assert re.search(rf"-h2, from .* \d+ dropped at the socket of {UNDERLAY_LINK}", str(pings.stop()))


def test_a_bad_line_carries_the_large_segments_of_a_stream(bare):
    one, two = bare.hosts.values()
    with bad_line(bare, one, delay_s=0.001):
        for sender, receiver in ((one, two), (two, one)):
            stream = TcpStream(sender.namespace, receiver.namespace, receiver.address).start()
            assert stream.wait_received(1 << 18, timeout_s=60)
            assert stream.stop().whole
