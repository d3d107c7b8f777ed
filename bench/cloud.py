"""How long a new port of OpenStack takes, from the request to Neutron until the machine answers a ping.

    bench/run cloud [--runs 15] [--scales 0,10000] [--without-ovn]

The clock starts with the request. Neutron has answered it when the first part ends. Then the machine's device
is plugged in, as Nova does it, and a far machine on the other host, which pings every 2 ms, is answered; and
Neutron notifies Nova that the port is up, which lets the machine boot.

ML2/OVN takes turns with Plait: the same Neutron, MariaDB, hosts and requests. Background ports are rows in
Neutron's database, of 100 networks and 50 hosts that exist there alone; both real hosts have a port in every
network.
"""

import argparse
import os
import subprocess
import sys
import time
import uuid
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from importlib.util import find_spec
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PARTS = ("Neutron's answer", "from there to the first ping", "from then until Nova knows")


def run_with_neutron() -> None:
    """Restart this program with the interpreter that has Neutron, and prepare that one if necessary."""
    subprocess.run([ROOT / "scripts/openstack"], check=True, env={**os.environ, "SUITES": ""})
    subprocess.run([ROOT / "scripts/setup", "mariadbd:mariadb-server-core"], check=True)
    python = ROOT / ".venv-openstack/bin/python"
    # Neutron's fixtures are a package of their own there.
    env = {**os.environ, "PYTHONPATH": str(ROOT / "openstack")}
    os.execve(python, [python, "-W", "ignore", *sys.argv], env)


if find_spec("neutron") is None:
    run_with_neutron()

from frame import plan  # noqa: E402
from frame.meters import wait_calm  # noqa: E402
from frame.record import Record  # noqa: E402
from peers.neutron import EVENTS_APART_S, NeutronCloud, ml2_ovn, ml2_plait  # noqa: E402
from peers.ovn import missing  # noqa: E402
from plait.lab.endpoint import Endpoint  # noqa: E402
from plait.lab.pinger import Pinger  # noqa: E402


def port_ms(cloud: NeutronCloud, far: Endpoint, number: int) -> tuple[float, float, float]:
    """Milliseconds of `PARTS`; leaves nothing behind."""
    new = plan.container(cloud.lab, f"new{number}", "h1", number=100 + number)
    plan.acquaint(new, far)
    pings = Pinger(far.namespace, [new.v4], interval_s=0.002).start()
    time.sleep(EVENTS_APART_S)
    wait_calm([cloud.lab])
    began = time.monotonic()
    port = cloud.create_port(new, device_id=str(uuid.uuid4()))
    answered = time.monotonic()
    with ThreadPoolExecutor() as pool:
        told = pool.submit(knows_at, cloud, port.id)
        cloud.plug(new, port)
    if not pings.wait_answered(1, timeout_s=60):
        sys.exit(f"{cloud.name}: no ping after 60 s; see the logs in {cloud.lab.directory}")
    at = pings.first_answered_at
    assert at is not None
    pings.stop(wait_s=0)
    cloud.delete_port(new, port)
    new.remove()
    return 1000 * (answered - began), 1000 * (at - answered), 1000 * (told.result() - at)


def knows_at(cloud: NeutronCloud, port: str) -> float:
    """Return when Nova knows that a port is up."""
    cloud.nova.wait_for("network-vif-plugged", port)
    return time.monotonic()


def far_end(cloud: NeutronCloud) -> Endpoint:
    far = plan.container(cloud.lab, "far", "h2", number=1)
    cloud.plug(far, cloud.create_port(far, device_id=str(uuid.uuid4())))
    return far


def measure(record: Record, clouds: Sequence[NeutronCloud], scales: Sequence[int], runs: int) -> None:
    fars = {cloud.name: far_end(cloud) for cloud in clouds}
    number = 0
    for scale in scales:
        for cloud in clouds:
            cloud.grow(scale)
        taken: dict[str, list[tuple[float, float, float]]] = {cloud.name: [] for cloud in clouds}
        for turn in range(runs + 1):
            for cloud in clouds:
                number += 1
                parts = port_ms(cloud, fars[cloud.name], number)
                if turn:  # The first is for caches.
                    taken[cloud.name].append(parts)
        for cloud in clouds:
            at = f"{scale:,} ports"
            for what, values in zip(PARTS, zip(*taken[cloud.name], strict=True), strict=True):
                record.add(what, values, who=cloud.name, at=at)


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--runs", type=int, default=15)
    parser.add_argument("--scales", default="0,10000")
    parser.add_argument("--without-ovn", action="store_true")
    options = parser.parse_args()
    with ExitStack() as stack:
        clouds = [stack.enter_context(ml2_plait(f"bc{os.getpid()}"))]
        if options.without_ovn or missing():
            print(f"without OVN: {missing() or 'as asked'}")
        else:
            clouds.append(stack.enter_context(ml2_ovn(f"bo{os.getpid()}")))
        measure(Record("cloud"), clouds, [int(each) for each in options.scales.split(",")], options.runs)


if __name__ == "__main__":
    main()
