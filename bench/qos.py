"""How near endpoints come to the rate that they are limited to, by TCP and UDP, sending and receiving.

    bench/run qos [--rounds 2] [--seconds 10]

Two containers on two hosts, one of them limited, with the burst that suits the rate. iperf3 sends by TCP as
fast as it goes, by UDP one and a half times the rate in datagrams of 1,200 bytes. Its result counts payload
from the first byte on: the burst is included, headers are not. Received frames, which meters count, are read
off the receiver's link beside it. Every round is one with IPv4 and one with IPv6.

UDP ends at 200 Mbit/s: for 400, 62,000 datagrams a second are offered, more than two userspace switches and
iperf3 carry on two cores. The meter lets 98 to 108 % of the rate pass then, and iperf3's receiver loses up to
a quarter of that.
"""

import argparse
import os

from tests.support.traffic.load import Payload, payload

from frame.meters import wait_calm
from frame.plait import Plait, plait
from frame.record import Record
from plait.intent.networks.qos import QosChange, QosTarget
from plait.lab.waiting import wait_until

TCP_MBIT_S = (20, 100, 400)
UDP_MBIT_S = (20, 100, 200)
OFFERED = 1.5
WAYS = ("sent", "received")


class Pair:
    """A limited container and one on the other host."""

    def __init__(self, contender: Plait) -> None:
        self.lab = contender.lab
        made = self.lab.network("limited", "10.200.0.0/24", "fd00:200::/64")
        self.near = self.lab.endpoint("near", network=made.id, host="h1")
        self.far = self.lab.endpoint("far", network=made.id, host="h2")
        wait_until(lambda: self.far.reaches(self.near.v4), "they reach each other")

    def limit(self, kbit_s: int) -> None:
        change = QosChange(ingress=(kbit_s, None), egress=(kbit_s, None))
        self.lab.frontend.run(lambda intent: intent.limits.set(QosTarget.PORT, "near", change))
        host = self.lab.host("h1")
        wait_until(
            lambda: f"rate={kbit_s} " in host.switch.ofctl("dump-meters", "br-int"), "meters are there"
        )
        wait_until(lambda: host.ask("status")["pending"] == 0, "flows use them")

    def carries(self, way: str, version: int, *, seconds: float, udp_kbit_s: int | None) -> Payload:
        source, sink = (self.near, self.far) if way == "sent" else (self.far, self.near)
        target = sink.v4 if version == 4 else sink.v6
        return payload(source.namespace, sink.namespace, target, seconds=seconds, udp_kbit_s=udp_kbit_s)


def measure(record: Record, pair: Pair, rounds: int, seconds: float) -> None:
    for mbit_s in sorted({*TCP_MBIT_S, *UDP_MBIT_S}):
        kbit_s = 1000 * mbit_s
        pair.limit(kbit_s)
        offered = {"TCP": None} if mbit_s in TCP_MBIT_S else {}
        if mbit_s in UDP_MBIT_S:
            offered["UDP"] = int(OFFERED * kbit_s)
        for protocol, udp_kbit_s in offered.items():
            for way in WAYS:
                wait_calm([pair.lab])
                came = [
                    pair.carries(way, version, seconds=seconds, udp_kbit_s=udp_kbit_s)
                    for _ in range(rounds)
                    for version in (4, 6)
                ]
                what, at = f"{protocol} {way}", f"{mbit_s} Mbit/s"
                reported = [100 * each.reported / kbit_s for each in came]
                record.add(f"{what}, iperf3", reported, at=at, unit="% of the rate")
                frames = [100 * each.frames / kbit_s for each in came]
                record.add(f"{what}, frames", frames, at=at, unit="% of the rate")
                off = [abs(100 - each) for each in reported]
                record.add(f"{what}, iperf3, off by", off, at=at, unit="%")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--seconds", type=float, default=10)
    options = parser.parse_args()
    record = Record("qos")
    with plait(f"b{os.getpid()}-qos", "sqlite") as contender:
        measure(record, Pair(contender), options.rounds, options.seconds)


if __name__ == "__main__":
    main()
