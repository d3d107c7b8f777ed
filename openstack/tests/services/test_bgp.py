"""A BGP speaker announces tenant prefixes and floating IPs to FRR, and packets follow these routes."""

from functools import partial

from plait.lab.outside import FAR_V4, GATEWAY_V4, SUBNET_V4
from plait.lab.waiting import wait_until
from tests.cloud.cloud import Cloud
from tests.server.test_commands import OUTSIDE
from tests.services.conftest import create
from tests.services.speaker import OWN_AS, PEER, PEER_AS, learned, speaking

ROUTER = "203.0.113.220"
FLOATING = {"h1": "100.64.9.11", "h2": "100.64.9.12"}
"""The outside reaches these only by BGP. One of the two hosts is not the router's active gateway host."""
FORWARDED = "100.64.9.13"


def test_packets_follow_the_announced_routes(cloud: Cloud) -> None:
    cloud.run(
        "address scope create routed",
        f"subnet pool create routed --address-scope routed --pool-prefix {SUBNET_V4}"
        " --pool-prefix 10.0.0.0/16 --pool-prefix 100.64.9.0/24",
        OUTSIDE[0],
        f"subnet create link --network outside --subnet-pool routed --subnet-range {SUBNET_V4}"
        f" --gateway {GATEWAY_V4} --no-dhcp",
        "subnet create floating --network outside --subnet-pool routed --subnet-range 100.64.9.0/24"
        " --gateway none --no-dhcp",
        "network create inside",
        "subnet create inside --network inside --subnet-pool routed --subnet-range 10.0.0.0/24",
        "router create edge --distributed",
        f"router set edge --external-gateway outside --disable-snat --fixed-ip ip-address={ROUTER}",
        "security group create public",
        "security group rule create public --protocol tcp --dst-port 80",
        *(f"port create {name} --network inside --security-group public" for name in (*FLOATING, "plain")),
    )
    machines, plain = {host: cloud.start(host, host) for host in FLOATING}, cloud.start("plain", "h1")
    client = cloud.lab.outside.far
    with speaking(cloud) as agent:
        speaker = create(cloud, "bgp-speakers", name="edge", local_as=OWN_AS, ip_version=4, project_id="p")
        peer = create(
            cloud, "bgp-peers", name="frr", peer_ip=PEER, remote_as=PEER_AS, auth_type="none", project_id="p"
        )
        cloud.api.add_gateway_network_to_speaker(speaker, cloud.api.find_network("outside").id)
        cloud.api.add_bgp_peer_to_speaker(speaker, peer)
        if not cloud.api.get(f"/agents/{agent}/bgp-drinstances").json()["bgp_speakers"]:
            cloud.api.post(
                f"/agents/{agent}/bgp-drinstances", json={"bgp_speaker_id": speaker}
            ).raise_for_status()
        assert not plain.accepts(client, 80)

        cloud.run("router add subnet edge inside")
        wait_until(lambda: learned(cloud) == {"10.0.0.0/24": ROUTER}, "FRR has the prefix", timeout_s=60)
        wait_until(lambda: plain.accepts(client, 80) and plain.reaches(FAR_V4), "the prefix is routed")

        cloud.run(
            *(
                f"floating ip create outside --floating-ip-address {at} --port {to}"
                for to, at in FLOATING.items()
            ),
            f"floating ip create outside --floating-ip-address {FORWARDED}",
            f"floating ip port forwarding create {FORWARDED} --port plain"
            f" --internal-ip-address {plain.address}"
            " --internal-protocol-port 80 --external-protocol-port 8080 --protocol tcp",
        )
        for host, address in FLOATING.items():
            wait_until(partial(machines[host].accepts, client, 80, at=address), f"{address} is reached")
            assert learned(cloud)[address] == ROUTER
            assert not machines[host].accepts(client, 81, at=address)
        wait_until(partial(plain.accepts, client, 80, at=FORWARDED, by=8080), "the forwarded port is reached")
        assert learned(cloud)[FORWARDED] == ROUTER
        cloud.neutron.check()

        cloud.run(f"floating ip unset {FLOATING['h1']} --port")
        wait_until(lambda: FLOATING["h1"] not in learned(cloud), "the floating IP is withdrawn")
        shared = cloud.api.find_ip(FORWARDED)
        cloud.api.delete_port_forwarding(next(cloud.api.port_forwardings(shared)), shared)
        wait_until(lambda: FORWARDED not in learned(cloud), "the forwarding's address is withdrawn")
        cloud.api.delete_bgp_speaker(speaker)
        wait_until(lambda: not learned(cloud), "all routes are withdrawn")
        assert not plain.accepts(client, 80)
