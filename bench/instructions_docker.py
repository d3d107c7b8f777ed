"""The instructions that traffic costs on Debian's kernel, beside Docker's own overlay and bridge.

    bench/run instructions-docker [--runs 3] [--suite bookworm]

The swarm of `bench/run swarm` runs in QEMU, and is counted as in `bench/run instructions`, so this machine
may be busy. A client asks the virtual address of three tasks on the other node. Then the agents restart with
WireGuard, beside an overlay with IPsec. AES-NI does more in an instruction than WireGuard's cipher.

Most loads are counted after a warm-up. One begins with an empty cache in the datapath, and includes what the
switches spend until its flows have expired, beyond what they spend at rest.

Within a host, a container asks another one directly. Docker's bridge passes the firewall by `br_netfilter`,
as in a swarm and by default before Docker 27.3. Plait has no security groups.
"""

import argparse
import signal
from collections.abc import Iterator

from frame.counting import CONNECTION, FIRST_CONNECTIONS, REQUEST, STREAM, Contender, emulate, take_turns
from frame.pair import take_large_packets
from frame.record import Record
from plait.lab import netns
from plait.lab.engine import Engine
from plait.lab.image import IMAGE
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.swarm import Swarm, of_service
from swarm import ECHO_PORT, OVERLAY, PLAIT, STACK, STACKS, scale

IPSEC, ENCRYPTED = "Docker's overlay with IPsec", "Plait with WireGuard"
BRIDGE, LOCAL = "Docker's bridge with br_netfilter", "Plait within a host"


def start_agents(lab: Lab, encryption: str) -> None:
    lab.start_agents(docker=True, dns_upstreams=FAR_V4, encryption=encryption, lease_ttl_s=300, timeout_s=300)


def at_service(swarm: Swarm, stack: str) -> Contender:
    """Return a stack's client and tasks, once each of these has answered."""
    service, client = f"{stack}_web", of_service(swarm.tasks(), f"{stack}_client")[0].namespace
    (address,) = swarm.virtual_addresses(service).values()
    scale(swarm, service, client, address)
    return Contender(
        address, ECHO_PORT, (client, *(task.namespace for task in of_service(swarm.tasks(), service)))
    )


def within_host(engine: Engine, driver: str, ipam: str) -> Contender:
    network, names = f"on-{driver}", (f"{driver}-client", f"{driver}-server")
    engine.docker("network", "create", "--driver", driver, "--ipam-driver", ipam, network)
    for name in names:
        engine.docker("run", "--detach", "--name", name, "--network", network, IMAGE, "sleep", "1d")
    server = engine.ask("GET", f"/containers/{names[1]}/json")["NetworkSettings"]["Networks"][network]
    return Contender(server["IPAddress"], ECHO_PORT, [str(engine.namespaces()[name]) for name in names])


def pairs(lab: Lab) -> Iterator[dict[str, Contender]]:
    """Yield each peer with its counterpart, while the lab is set up for them."""
    start_agents(lab, "off")
    swarm = Swarm(lab)
    swarm.form()
    swarm.prepare()
    # Docker has loaded br_netfilter, but this bridge stands for a wire.
    netns.configure(lab.settings.fabric, {"bridge/bridge-nf-call-iptables": 0})
    for stack, driver, ipam in STACKS.values():
        swarm.deploy(stack, STACK.format(image=IMAGE, driver=driver, ipam=ipam, options=""))
    yield {who: at_service(swarm, STACKS[who][0]) for who in (OVERLAY, PLAIT)}
    assert swarm.manager.host.run("sysctl", "-n", "net.bridge.bridge-nf-call-iptables").strip() == "1"
    yield {
        BRIDGE: within_host(swarm.manager, "bridge", "default"),
        LOCAL: within_host(swarm.manager, "plait", "plait"),
    }
    for host in lab.hosts.values():
        host.kill_agent(signal.SIGTERM)
    start_agents(lab, "wireguard")
    swarm.deploy(
        "sealed", STACK.format(image=IMAGE, driver="overlay", ipam="default", options='encrypted: ""')
    )
    encrypted = {IPSEC: at_service(swarm, "sealed"), ENCRYPTED: at_service(swarm, STACKS[PLAIT][0])}
    assert "proto esp" in swarm.manager.host.run("ip", "xfrm", "state")
    yield encrypted


def measure(program: str, runs: int) -> None:
    with Lab.up("counted", hosts=2, provider=True, encryption=True) as lab:
        take_large_packets(lab)
        lab.provider.remove_filter()
        for pair in pairs(lab):
            loads = [REQUEST, CONNECTION]
            loads += [FIRST_CONNECTIONS] if OVERLAY in pair else []
            # The running tasks keep their MTU, which is too large for WireGuard.
            loads += [] if IPSEC in pair else [STREAM]
            for load in loads:
                take_turns(lab, program, load, pair, runs)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--suite", default="bookworm", help="a release of Debian")
    parser.add_argument("--inside", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.inside:
        measure(options.inside, options.runs)
    else:
        emulate(Record("instructions-docker"), options.suite, __file__, options.runs)


if __name__ == "__main__":
    main()
