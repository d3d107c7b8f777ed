"""`plait lab demo evpn`: an encrypted cluster shares one of two networks with a rack of FRR."""

from time import monotonic

from plait.lab.demo.demo_stage import Check, Stage, soon
from plait.lab.demo.progress import showing_progress
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.rack import ASN, MACHINE, VNI, Rack, start_rack


@showing_progress()
def main(name: str | None = None) -> int:
    """Play the demo in a temporary lab, and return the exit code. Raises LabError."""
    began = monotonic()
    print("Two hosts of an encrypted cluster, and a rack with FRR: ", end="", flush=True)
    with Lab.up(name, hosts=3, provider=True, cluster=True, rack=True) as lab:
        lab.start_agents()
        stage, rack = Stage(lab), start_rack(lab)
        print(f"up after {monotonic() - began:.0f} s", flush=True)
        play(stage, rack)
    return stage.summary(began, "docs/how-to/evpn.md")


def play(stage: Stage, rack: Rack) -> None:
    """All scenes."""
    web, machine = _share(stage, rack), stage.lab.find_endpoint(MACHINE)
    _quiet_machine(stage, web, machine)
    _answer_on_host(stage, rack, web, machine)
    _move(stage, rack, web, machine)


def _has_route(rack: Rack, endpoint: Endpoint) -> Check:
    vtep = endpoint.host.address
    return soon(f"FRR has {endpoint.mac} at {vtep}", lambda: rack.vtep_of(endpoint.mac, VNI) == vtep)


def _share(stage: Stage, rack: Rack) -> Endpoint:
    stage.scene("The cluster gets a BGP neighbour, and shares one of two networks")
    stage.plait("bgp", "add", rack.host.address, "--as", str(ASN))
    stage.plait(
        "network", "create", "web", "--vni", str(VNI), "--subnet", "10.1.0.0/24", "--subnet", "fd00:1::/64"
    )
    stage.plait("network", "share", "web", "--target", f"{ASN}:{VNI}")
    stage.lab.network("payroll", "10.2.0.0/24")
    private = stage.lab.endpoint("payroll-1", network="payroll", host="h1")
    web = stage.lab.endpoint("web-1", network="web", host="h1")
    stage.claims("FRR has the route of web-1's MAC", [_has_route(rack, web)])
    stage.show(rack.ask(f"show evpn mac vni {VNI} mac {web.mac}").splitlines()[:2])
    stage.claim(
        "it has no route of the other network", holds=private.mac not in rack.ask("show bgp l2vpn evpn")
    )
    return web


def _quiet_machine(stage: Stage, web: Endpoint, machine: Endpoint) -> None:
    stage.scene("A machine in the rack is found, although FRR knows none of its addresses")
    by_v4 = soon(f"web-1 reaches {machine.v4}", lambda: web.reaches(machine.v4))
    by_v6 = soon(f"web-1 reaches {machine.v6}", lambda: web.reaches(machine.v6))
    stage.claims("web-1 reaches it by IPv4 and IPv6", [by_v4, by_v6])


def _answer_on_host(stage: Stage, rack: Rack, web: Endpoint, machine: Endpoint) -> None:
    stage.scene("Once FRR announces the machine's address, web-1's own host answers ARP")
    rack.host.run(
        "ip", "neigh", "replace", machine.v4, "lladdr", machine.mac, "dev", f"br{VNI}", "nud", "reachable"
    )
    announced = soon("h1 has the address", lambda: machine.v4 in str(web.host.ask("bgp_routes")))
    stage.show(stage.plait("network", "foreign", "web").splitlines())
    machine.exec("sh", "-c", "echo 8 >/proc/sys/net/ipv4/conf/eth0/arp_ignore")
    web.exec("ip", "neigh", "flush", "all")
    reached = soon(f"web-1 reaches {machine.v4}", lambda: web.reaches(machine.v4))
    stage.claims("web-1 finds it again while the machine answers no ARP", [announced, reached])


def _move(stage: Stage, rack: Rack, web: Endpoint, machine: Endpoint) -> None:
    stage.scene("web-1 moves to h2, while the machine pings it")
    stage.prepare("status", "--wait", "60")
    ping = Pinger(machine.namespace, [web.v4], interval_s=0.02).start()
    ping.wait_answered(10)
    web.move("h2")
    checks = [_has_route(rack, web), ("the pings are answered from h2", ping.wait_answered(20))]
    stage.show(rack.ask(f"show evpn mac vni {VNI} mac {web.mac}").splitlines()[:2])
    stage.claims(f"FRR follows: {ping.stop().summary}", checks)
