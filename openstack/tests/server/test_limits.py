"""QoS policies of an external network and of a router's gateway, measured by downloads."""

import re
import socket
import threading
import time
from contextlib import suppress
from functools import partial
from itertools import zip_longest

from plait.apps.qos import BURST_S
from plait.lab import netns
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until
from tests.cloud.cloud import Cloud
from tests.cloud.machine import Machine
from tests.server.test_commands import INSIDE, OUTSIDE
from tests.server.test_routing import EDGE

DOWNLOAD_S = 5


def download_kbit_s(machine: Machine, far: str) -> float:
    """Return the rate of a download from outside, after the seconds that a burst may take."""

    def serve(connection: socket.socket) -> None:
        with connection, suppress(OSError):
            while True:
                connection.sendall(bytes(65536))

    listener = netns.inside(far, lambda: socket.create_server((FAR_V4, 0)))
    with listener, netns.inside(machine.namespace, socket.socket) as client:
        client.settimeout(30)
        client.connect(listener.getsockname())
        threading.Thread(target=serve, args=(listener.accept()[0],), daemon=True).start()
        for seconds in (2 * BURST_S, DOWNLOAD_S):
            began, received = time.monotonic(), 0
            while (took_s := time.monotonic() - began) < seconds:
                received += len(client.recv(1 << 20))
    return received * 8 / 1000 / took_s


def test_a_networks_policy_and_a_gateways_own_limit_snat_and_floating_ips(cloud: Cloud) -> None:
    cloud.run(
        *OUTSIDE,
        *INSIDE,
        *EDGE,
        *(f"port create {name} --network inside" for name in ("plain", "public")),
        "floating ip create outside --port public",
        *(f"network qos policy create {name}" for name in ("network", "gateway")),
        "network qos rule create network --type bandwidth-limit --max-kbps 2000 --ingress",
        "network qos rule create gateway --type bandwidth-limit --max-kbps 1000 --ingress",
    )
    machines = {"SNAT": cloud.start("plain", "h1"), "a floating IP": cloud.start("public", "h2")}
    hosts = [cloud.lab.host(name) for name in cloud.lab.hosts]

    def measure(command: str, *limits_kbit_s: int) -> None:
        """Run a command, and measure each machine against its limit."""

        def meters() -> set[int]:
            dumps = "".join(host.switch.ofctl("dump-meters", "br-int") for host in hosts)
            return {int(rate) for rate in re.findall(r"kbps.*\ntype=drop rate=(\d+)", dumps)}

        cloud.run(command)
        wait_until(lambda: meters() == set(limits_kbit_s), f"the meters have the rates {limits_kbit_s}")
        for host in hosts:
            wait_until(lambda host=host: host.ask("status")["pending"] == 0, "flows use them")
            host.switch.appctl("revalidator/wait")
        for (path, machine), limit in zip_longest(machines.items(), limits_kbit_s):
            rate = download_kbit_s(machine, cloud.lab.outside.far)
            print(f"{command}: {rate:.0f} kbit/s by {path}")
            # TCP pauses after a loss, and then has a burst again.
            assert limit is None or rate <= limit * (1.1 + 2 * BURST_S / DOWNLOAD_S)

    for machine in machines.values():
        wait_until(partial(machine.reaches, FAR_V4), "it has egress")
    measure("network set outside --qos-policy network", 2000, 2000)
    measure("router set edge --qos-policy gateway", 1000, 2000)
    measure("network set outside --no-qos-policy", 1000, 1000)
    measure("router set edge --no-qos-policy")
    cloud.run("network qos policy delete network gateway")
