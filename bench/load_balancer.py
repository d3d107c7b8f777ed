"""How long a load balancer of Octavia takes, from the request until it is ACTIVE and answers.

    bench/run load-balancer [--runs 15]

One request creates it with a listener, a pool and a member on the other host. The clock starts with the
request, so it includes Octavia's own calls to Neutron, which creates the port of the virtual IP. A client
then connects every 10 ms, while another thread asks for the status every 20 ms.
"""

import argparse
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from importlib.util import find_spec
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PARTS = ("Octavia's answer", "until it is ACTIVE", "until a member answers")

if find_spec("octavia") is None:
    subprocess.run([ROOT / "scripts/openstack"], check=True, env={**os.environ, "SUITES": ""})
    subprocess.run([ROOT / "scripts/setup", "mariadbd:mariadb-server-core"], check=True)
    python = ROOT / ".venv-openstack/bin/python"
    os.execve(
        python, [python, "-W", "ignore", *sys.argv], {**os.environ, "PYTHONPATH": str(ROOT / "openstack")}
    )

from tests.cloud import cloud as clouds  # noqa: E402
from tests.cloud.machine import Machine  # noqa: E402
from tests.cloud.octavia import Octavia, listener  # noqa: E402
from tests.lab.host_uplink.servers import ask, serving  # noqa: E402

from frame.record import Record  # noqa: E402
from plait.lab.waiting import wait_until  # noqa: E402


def balancer_ms(octavia: Octavia, subnet: str, client: Machine, member: Machine) -> tuple[float, ...]:
    """Return the milliseconds from the request to each of `PARTS`."""
    began = time.monotonic()
    made = octavia.create(subnet, listener("TCP", 80, (member.address, 7000)))
    answered = time.monotonic()

    def active_at() -> float:
        wait_until(lambda: octavia.status(made["id"]) == "ACTIVE", "it is ACTIVE", every_s=0.02)
        return time.monotonic()

    with ThreadPoolExecutor() as pool:
        active = pool.submit(active_at)
        wait_until(
            lambda: ask(client.namespace, made["vip_address"], 80, patience_s=0.02),
            "it answers",
            every_s=0.01,
        )
        served = time.monotonic()
    return tuple(1000 * (each - began) for each in (answered, active.result(), served))


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--runs", type=int, default=15)
    runs = parser.parse_args().runs
    with clouds.running(f"bl{os.getpid()}") as cloud:
        octavia = Octavia(cloud)
        octavia.run()
        network = cloud.api.create_network(name="web").id
        subnet = cloud.api.create_subnet(network_id=network, ip_version=4, cidr="10.0.0.0/24").id
        client, member = (cloud.machine(network, host) for host in ("h1", "h2"))
        with serving(member.namespace, "member", 7000):
            # The first two fill the caches of Neutron's two workers.
            taken = [balancer_ms(octavia, subnet, client, member) for _ in range(runs + 2)][2:]
        record = Record("load-balancer")
        for what, values in zip(PARTS, zip(*taken, strict=True), strict=True):
            record.add(what, values, who="Plait")


if __name__ == "__main__":
    main()
