"""How long a device takes to connect, and how long it stays connected after it is deleted.

    bench/run devices [--runs 10]

A laptop with wg-quick, behind a NAT, pings an endpoint every 5 ms. The clock starts before the command's
process does, and stops at the last answer.
"""

import argparse
import os
import re
import subprocess
import time

from tests.lab.devices.laptop import Laptop, plait

from frame.record import Record
from plait.lab.lab import Lab


def add_and_delete(lab: Lab, laptop: Laptop, address: str) -> tuple[float, float, float]:
    """Return the ms from `add` to the first answer, and from `delete` to its end and the last one."""
    added_at = time.time()
    laptop.up(plait(lab, "device add ana --network web").stdout)
    ping = ["ip", "netns", "exec", laptop.namespace, "ping", "-D", "-i", "0.005", "-w", "8", address]
    with subprocess.Popen(ping, stdout=subprocess.PIPE, text=True) as pinging:
        assert pinging.stdout is not None
        next(line for line in pinging.stdout if "bytes from" in line)
        deleted_at = time.time()
        plait(lab, "device delete ana")
        command_ms = 1000 * (time.time() - deleted_at)
        answers = re.findall(r"\[([\d.]+)\] \d+ bytes from", pinging.stdout.read())
    return 1000 * (deleted_at - added_at), command_ms, 1000 * (float(answers[-1]) - deleted_at)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--runs", type=int, default=10)
    runs = parser.parse_args().runs
    with Lab.up(f"b{os.getpid()}", hosts=2, provider=True, encryption=True, store="etcd") as lab:
        lab.start_agents()
        lab.network("web", "10.0.0.0/24")
        address, laptop = lab.endpoint("db", network="web", host="h2").address, Laptop(lab)
        results = [add_and_delete(lab, laptop, address) for _ in range(runs)]
    added, ended, deleted = zip(*results, strict=True)
    record = Record("devices")
    record.add("device add and wg-quick up: until the first answer", added, at="2 hosts")
    record.add("device delete: until the command ends", ended, at="2 hosts")
    record.add("device delete: until the last answer", deleted, at="2 hosts")


if __name__ == "__main__":
    main()
