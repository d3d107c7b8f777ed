"""The parts of each suite."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from tests.suites.runner import Part

_TESTS = Path("tests")

# Each entry is there for a fault that the userspace datapath, wireguard-go or Docker 20.10 would hide.
# A folder or a file of tests/lab stands for its quick tests. The longest parts come first.
GATE = {
    # The host's netfilter and the switch share the kernel's connection tracker.
    "host_uplink": (
        *("host_uplink/test_compose.py", "host_uplink/test_host.py", "host_uplink/test_traffic.py"),
        "host_uplink/test_compose.py::test_a_project_means_what_it_means_on_docker_s_bridge[shop]",
        "host_uplink/test_matrix.py::test_plait_leaves_the_host_as_closed_as_docker_alone[allow-list]",
        "host_uplink/test_edge.py::test_rules_in_docker_user_hold_for_a_container_s_address_and_port",
        "host_uplink/test_edge.py::test_udp_keeps_its_source_port_and_a_successor_gets_the_peers",
    ),
    # Docker 28 calls the plugin for each gateway, and has more settings of endpoints.
    "docker": (
        "docker",
        "specification",
        "container_names",
        "container_names/test_first_answers.py::"
        "test_a_restricted_container_starts_behind_its_guard_while_no_resolver_can_start",
        "container_names/test_without_tracker.py::test_dns_outlasts_a_live_restore_in_plait_and_after_it",
        "host_uplink/test_endpoint_settings.py::"
        "test_a_port_answers_by_both_ip_versions_while_each_has_a_gateway_of_its_own",
        "host_uplink/test_endpoint_settings.py::"
        "test_an_interface_has_the_name_that_was_asked_for_or_the_status_names_it",
    ),
    # The tracker keeps a bridge's connections. The kernel reports links, and meters the samples of drops.
    "adoption": (
        "adoption",
        "docker/test_host_faults.py::test_a_switch_without_its_agent_passes_over_a_backend_that_has_ended",
        "host_uplink/test_suggest.py::test_drops_of_a_job_on_another_host_show_in_the_status_and_get_rules",
    ),
    # An overlay's virtual addresses and Docker's ingress need IPVS.
    "swarm": ("swarm",),
    # The reference application beside Docker's bridge, and its move.
    "reference": (
        "reference",
        "reference/test_move.py::test_the_shop_is_split_and_moved_back_with_one_command_on_each_host",
    ),
    # The proxy, devices and rules by domain each have a namespace or a zone in the tracker.
    "access": ("https", "devices", "domains"),
    # The kernel reassembles fragments, translates addresses, and counts connections.
    "policy": (
        "policy",
        "test_shares.py::test_a_port_with_too_many_connections_opens_no_more_until_they_have_ended",
        "test_shares.py::test_the_status_names_a_port_before_it_reaches_its_limit",
    ),
    "services": ("services",),
    # The kernel's datapath has other programs, and its tracker checks sequence numbers.
    "fast_path": ("fast_path/test_kernel.py", "fast_path/test_tunnels.py", "fast_path/histories"),
    # The kernel's tracker is small, and keeps closed connections for two minutes. Its cache saves upcalls.
    "load": ("load", "outside/test_upcalls.py"),
    # The kernel's WireGuard is in the host's own namespace, and has other offloads.
    "mesh": ("mesh", "mesh/test_offloads.py::test_kernel_wireguard_gets_whole_segments"),
    # The kernel has plain VXLAN beside WireGuard, on the host's own NIC. A UDP port has only one owner there.
    "border": (
        *("border", "leaves"),
        "border/test_swarm_port.py::test_the_border_has_its_port_only_beside_a_swarm_with_another_one",
    ),
    # The kernel keeps cached flows and connections while the agent or the switch is down.
    "failures": (
        *("failures/test_agent_restart.py", "failures/test_store_loss.py", "failures/test_switch_restart.py"),
        "failures/test_updated_libraries.py::"
        "test_no_process_keeps_a_deleted_library_after_the_agent_has_restarted",
    ),
    # The kernel can't write ARP, ND or ICMP. The first file checks what the hosts report.
    "essentials": (
        "test_kernel_datapath.py",
        "test_essentials.py",
        "test_loss_evidence.py",
        "test_path_mtu.py",
        "names",
    ),
}

_WITHOUT_DATAPATH = (
    *("lab/pairs", "lab/upgrade", "lab/test_prometheus.py", "lab/test_bad_inputs.py"),
    *("lab/failures/test_churn.py", "net/test_ovsdb.py", "net/test_stream.py"),
    *("net/test_vswitch_peers.py", "net/test_vswitch_plan.py"),
)
"""These take long in `scripts/kernel`, and the datapath makes no difference to them."""


def gate() -> Iterator[Part]:
    unpack = ("scripts/unpack", "sid", "docker.io", "docker-cli", "containerd")
    newest_docker = subprocess.check_output(unpack, text=True).strip()
    path = f"PATH={newest_docker}/usr/sbin:{newest_docker}/usr/bin:{os.environ['PATH']}"
    yield _machines("manual")
    yield Part("demos", ("scripts/demo", "--all"))
    for name, tests in GATE.items():
        labs = (f"tests/lab/{test}" for test in tests)
        yield Part(name, ("env", path, "scripts/kernel", "--strict-skips", *labs))
    without_ipv6 = ("BOOT=ipv6.disable=1", "scripts/kernel", "tests/lab/docker/test_without_ipv6.py")
    yield Part("without_ipv6", ("env", path, *without_ipv6))


def ci() -> Iterator[Part]:
    pytest = (sys.executable, "-m", "pytest", "-rfEsR", "--strict-skips", "--numprocesses=1")
    for name, paths in folders().items():
        yield Part(name, (*pytest, *paths))


def test_all() -> Iterator[Part]:
    # In a worker, tests that only compute get a low priority (tests/conftest.py).
    pytest = (sys.executable, "-m", "pytest", "-rfEsR", "--slow", "--numprocesses=1")
    for name, paths in folders().items():
        yield Part(name, (*pytest, *paths))


def kernel() -> Iterator[Part]:
    left_out = [f"tests/{path}" for path in _WITHOUT_DATAPATH]
    for name, paths in folders().items():
        if name.partition("/")[0] in ("lab", "net") and name not in _WITHOUT_DATAPATH:
            tests = (path for path in paths if path not in left_out)
            yield Part(name, ("scripts/kernel", "--slow", *tests, *(f"--ignore={path}" for path in left_out)))
    yield Part("switch-3.5", ("env", "KERNEL=yes", "SUITES=trixie", "scripts/switches"))


def machines() -> Iterator[Part]:
    return map(
        _machines,
        (
            "manual",
            "server",
            "confined",
            "moved",
            "upgraded",
            "years",
            "notified",
            "replaced",
            "evpn",
            "sites",
            "swarm",
            "podman",
            "stores",
            "controllers",
            "relays",
            "direct",
            "bgp",
            "openstack",
            "containers",
            "shapes",
            "release",
            "ansible",
            "virtual",
        ),
    )


def folders() -> dict[str, list[str]]:
    """Return the paths of all tests by folder. Each folder of labs counts alone; `lab` has the other labs."""
    tops = sorted({*_TESTS.glob("*/"), *_TESTS.glob("lab/*/")} - {_TESTS / "lab"})
    found = {str(top.relative_to(_TESTS)): [str(top)] for top in tops if any(top.rglob("test_*.py"))}
    return {"lab": sorted(map(str, _TESTS.glob("lab/test_*.py"))), **found}


def _machines(kind: str) -> Part:
    return Part(kind, ("env", f"KIND={kind}", "scripts/machines"))
