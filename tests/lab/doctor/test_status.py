"""`plait status` is not well after each way to break a lab, and names the object. `-s` shows how soon."""

import socket
import time
from collections.abc import Callable
from contextlib import suppress

import pytest
from tests.lab.doctor import mistakes as m
from tests.lab.doctor.conftest import healthy

from plait.agent.health import published
from plait.diagnose.problems import line_of
from plait.diagnose.status import settled_overview
from plait.diagnose.why import Question, why
from plait.intent.cluster.host_states import read_host
from plait.intent.external.publishing import PortNumber
from plait.intent.services.service_spec import ServiceSpec
from plait.lab import netns
from plait.lab.host import PHYSICAL, LabHost
from plait.lab.lab import Lab
from plait.lab.outside import BRIDGE as OUTSIDE
from plait.lab.outside import FAR_V4
from plait.lab.waiting import WaitedInVain, wait_until
from plait.model.entities import Transport
from plait.model.security.policy import Protocol
from plait.model.services import Check, HealthCheck, ServicePort
from plait.store import keys
from plait.store.api import Put, StoreError

pytestmark = pytest.mark.slow

Step = tuple[Callable[[Lab], object], str]
"""A mistake, and the parts of the line that has to name it, with " … " between them."""


@pytest.fixture(autouse=True)
def self_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Agents have them as installed, also those that a mistake starts again."""
    of_labs = LabHost.agent_config
    monkeypatch.setattr(LabHost, "agent_config", lambda host: of_labs(host) | {"self_checks": True})


def verdict(lab: Lab) -> list[str]:
    try:
        seen = lab.frontend.run(lambda intent: settled_overview(intent.store))
    except StoreError as error:
        return [f"store: {error}"]
    return [line_of(each) for each in seen.verdict]


def is_named(lab: Lab, parts: str) -> bool:
    return any(all(part in line for part in parts.split(" … ")) for line in verdict(lab))


def take(lab: Lab, *steps: Step) -> None:
    """Make the mistakes one after the other, and undo none."""
    assert verdict(lab) == []
    unnamed = []
    for make, parts in steps:
        assert not is_named(lab, parts)
        make(lab)
        began = time.monotonic()
        with suppress(WaitedInVain):
            wait_until(lambda parts=parts: is_named(lab, parts), parts, timeout_s=40, every_s=0.3)
            print(f"\nnamed after {time.monotonic() - began:4.1f} s: {make.__name__}")
            continue
        unnamed.append((make.__name__, verdict(lab)))
    assert unnamed == []


def a_service_has_no_backend(lab: Lab) -> None:
    ports, health = (ServicePort(Protocol.TCP, 80, 80),), HealthCheck(Check.TCP)
    spec = ServiceSpec(name="shop", network="blue", ports=ports, health=health)
    lab.frontend.run(lambda intent: intent.services.create(spec))


def no_backend_listens(lab: Lab) -> None:
    lab.frontend.run(lambda intent: intent.backends.add("shop", "on-h2"))


def a_record_is_damaged(lab: Lab) -> None:
    network = lab.frontend.run(lambda intent: intent.networks.get("blue"))
    lab.frontend.run(lambda intent: intent.store.commit((), [Put(keys.subnet(network.id, "odd"), b"{")]))


def a_location_is_damaged(lab: Lab) -> None:
    network = lab.frontend.run(lambda intent: intent.networks.get("blue"))
    lab.frontend.run(lambda intent: intent.store.commit((), [Put(keys.reach(network.id, "odd", "h2"), b"{")]))


def a_published_server_stops(lab: Lab) -> None:
    endpoint = lab.find_endpoint("on-h1")
    with netns.inside(endpoint.namespace, lambda: socket.create_server(("", 80))):
        lab.frontend.run(lambda intent: intent.ports.set("on-h1", namespace=endpoint.namespace))
        publish_on_the_uplink(lab)
        wait_until(lambda: not verdict(lab), "all is well")
        time.sleep(2 * published.ROUND_S)  # No record shows that the agent has seen the listener.


def geneve_is_dropped(lab: Lab) -> None:
    lab.network("green", "10.1.0.0/24", transport=Transport.GENEVE)
    lab.endpoint("green-1", network="green", host="h1")
    m.drop_between_hosts(lab, "iifname h3 udp dport 7949")


def the_firewall_drops_all_from_the_mesh(lab: Lab) -> None:
    other, _ = lab.frontend.run(lambda intent: read_host(intent.store, "h1"))
    m.sh(lab, f"iptables -A INPUT -s {other.live.vtep} -j DROP", on="h2")


def the_gateway_of_the_uplink_is_silent(lab: Lab) -> None:
    lab.outside.run("ip", "link", "set", OUTSIDE, "arp", "off")


def publish_on_the_uplink(lab: Lab) -> None:
    async def publish(intent) -> None:
        await intent.networks.create("office", physical=PHYSICAL)
        await intent.subnets.create("office", "203.0.113.0/24", gateway="203.0.113.1")
        await intent.routers.create("edge")
        (subnet,) = await intent.subnets.list(network="blue")
        await intent.interfaces.add("edge", subnet.id)
        await intent.gateways.set("edge", "office")
        await intent.published.publish(PortNumber(80), network="office", port="on-h1")

    lab.frontend.run(publish)


PATH = "h1 and h2: "
LABS: dict[str, tuple[dict, list[Step]]] = {
    "options and certificates": (
        {},
        [
            (m.a_slip_in_an_option, "h1:  … vxlan_prot"),
            (m.the_state_folder_is_a_file, "h1:  … is not a folder"),
            (m.a_mapped_bridge_is_missing, "h1:  … no bridge br-office"),
            (m.a_certificate_has_expired, "h1:  … host.crt expired"),
            (m.a_certificate_was_not_renewed, "h1:  … host.crt expires"),
            (m.all_users_can_read_a_key, "h1:  … all users can read"),
            (m.a_key_belongs_to_another_certificate, "h1:  … no certificate with its key"),
            (m.the_agent_hangs, "h1: not alive"),
        ],
    ),
    "settings of the switch": (
        {},
        [
            (m.the_flow_cache_is_tiny, "h1:  … at most 100 flows"),
            (m.debug_logging_stayed_on, "h1:  … debug messages"),
            (m.a_restore_of_flows_never_ended, "h1:  … flow-restore-wait"),
            (m.userspace_tso_is_on, "h1:  … userspace TSO"),
            (m.the_bridge_falls_back_to_flooding, "h1:  … is not secure"),
            (m.the_bridge_has_another_controller, "h1:  … has a controller"),
            (m.ovs_vswitchd_is_dead, "h1:  … ovs-vswitchd gives no answer"),
            (m.ovsdb_server_is_dead, "h1: switch database"),
        ],
    ),
    "endpoints and services": (
        {"fast_path": False},
        [
            (a_service_has_no_backend, "service shop: no backend"),
            (no_backend_listens, "service shop: no living backend … on-h2 … refused"),
            (m.a_port_names_no_device, "port slip: error on h2 … missing0"),
            (m.an_endpoint_offloads_checksums, "h1:  … on-h1 … pings work and TCP does not"),
            (m.an_endpoint_has_too_large_an_mtu, "h1:  … on-h1 … has an MTU of 1500"),
            (m.a_tool_reset_the_sysctls_of_a_device, "h1:  … can reach this host's own programs"),
            (m.a_container_s_link_is_set_down, "h1:  … is set down, which cuts its endpoint off"),
            (m.the_tracker_is_full, "h1:  … of at most 20 connections"),
            (a_record_is_damaged, "h1: the record of subnet odd is refused"),
            (a_location_is_damaged, "h1:  … /odd/h2 is refused"),
            (m.another_agent_is_stopped, "h2: its agent does not report"),
            (m.the_agent_is_stopped, "h1: its agent does not report"),
        ],
    ),
    "a published port": (
        {"outside": True},
        [(a_published_server_stops, "published 80/tcp: nothing listens at port 80 in 'on-h1'")],
    ),
    "the underlay": (
        {},
        [
            (m.the_nic_answers_arp, "h1: underlay answers ARP"),
            (m.a_switch_has_a_smaller_mtu, f"{PATH}vxlan tunnels lose packets of 1450 bytes"),
            (m.the_mtu_changed_under_the_agent, "h1:  … MTU of 1400, but other hosts know 1500"),
            (m.the_cable_is_pulled, "h1:  … the link of br-ex, is down"),
            (m.the_underlay_address_is_gone, "h1: no device has the underlay address"),
            (m.the_address_is_on_the_nic, "h1:  … it is on device 'underlay'"),
        ],
    ),
    "firewalls": (
        {"hosts": 3},
        [
            (geneve_is_dropped, "h1 and h3: geneve tunnels carry no packets"),
            (m.vxlan_is_dropped_on_the_way_out, f"{PATH}vxlan tunnels carry no packets"),
            (m.all_tunnels_are_dropped, "h2 and h3: vxlan tunnels carry no packets"),
            (m.the_agent_is_given_a_taken_port, "h1: tunnels:  … 4789"),
        ],
    ),
    "jumbo frames": (
        {"underlay_mtu_bytes": 9000},
        [
            (m.jumbo_frames_are_lost_in_one_direction, f"{PATH}vxlan tunnels lose packets of 8950 bytes"),
            (m.one_host_has_an_underlay_of_ipv6, f"{PATH}vxlan tunnels carry no packets"),
            (m.the_host_was_renamed, "h1: its agent does not report"),
        ],
    ),
    "gossip": (
        {"agents": {"reach": "watch,gossip"}, "store": "etcd"},
        [
            (m.the_other_host_drops_by_default, "h2: "),
            (m.iptables_drops_the_store, "h1: not alive"),
            (m.etcd_is_dead, "store: "),
        ],
    ),
    "the mesh": (
        {"agents": {"reach": "watch,gossip"}, "encryption": True},
        [
            (the_firewall_drops_all_from_the_mesh, f"{PATH}gossip is blocked"),
            (m.a_vpn_took_the_addresses_of_the_mesh, "h1:  … vpn0 overlaps the mesh"),
        ],
    ),
    "the port of the mesh": ({"encryption": True}, [(m.nftables_drops_the_mesh, PATH)]),
}


@pytest.mark.parametrize("name", LABS)
def test_status_names_each_mistake(name: str) -> None:
    options, steps = LABS[name]
    with healthy(userspace=True, **options) as lab:
        if options.get("encryption"):
            # WireGuard repeats a lost first handshake after 5 s, and the report of that lasts a round longer.
            wait_until(lambda: not is_named(lab, "tunnels carry no packets"), "the probes are answered")
        take(lab, *steps)


def test_status_names_a_silent_gateway_and_a_closed_firewall_until_they_are_fixed() -> None:
    with healthy(outside=True) as lab:
        publish_on_the_uplink(lab)

        def break_both(lab: Lab) -> None:
            the_gateway_of_the_uplink_is_silent(lab)
            m.vxlan_is_dropped_on_the_way_out(lab)

        wait_until(lambda: not verdict(lab), "all is well")
        take(lab, (break_both, "h1: gateway 203.0.113.1 of network 'office' does not answer"))
        wait_until(lambda: is_named(lab, f"{PATH}vxlan tunnels carry no packets"), "the path is named")
        answer = lab.frontend.run(lambda intent: why(intent.store, "default", "on-h1", FAR_V4, Question()))
        assert answer.reason.startswith("on host 'h1', gateway 203.0.113.1 of network 'office' does not")
        lab.outside.run("ip", "link", "set", OUTSIDE, "arp", "on")
        m.in_fabric(lab, "nft", "delete", "table", "bridge", "mistake")
        wait_until(lambda: not verdict(lab), "all is well again", timeout_s=40, every_s=0.3)
