"""A lab with `cluster` has the configuration of a new cluster, and its limits."""

import tomllib
from collections.abc import Iterator

import pytest
from tests.lab.conftest import lab_name

from plait.intent import IntentError
from plait.lab.host import cluster_options
from plait.lab.lab import Lab
from plait.model.entities import Transport

OF_THE_MACHINE = {
    *("host", "store", "state_dir", "ovs_rundir", "bridge", "socket", "underlay_address", "log_format"),
    *("docker_plugins", "docker_engine", "podman_storage", "metadata_addresses"),
    *("datapath", "port_io", "fast_path"),
}
"""The options that let several hosts share one machine and its kernel."""


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=1, cluster=True, provider=True, underlay_mtu_bytes=1400) as lab:
        lab.start_agents()
        yield lab


def test_agents_get_no_options_but_those_of_the_cluster_and_of_the_machine(lab: Lab) -> None:
    host = lab.host("h1")
    options = tomllib.loads(host.agent_options.read_text())
    assert {name: options[name] for name in options.keys() - OF_THE_MACHINE} == cluster_options()
    assert host.ask("status")["components"].keys() >= {"mesh", "reach by gossip", "host uplink"}


def test_an_endpoint_with_ipv6_is_refused_when_the_mtu_is_too_small(lab: Lab) -> None:
    lab.network("both", "10.0.0.0/24", "fd00:10::/64", transport=Transport.GRE)
    with pytest.raises(IntentError, match=r"'both' has an MTU of 12\d\d, .* but IPv6 needs 1280"):
        lab.endpoint("refused", network="both", host="h1")
    assert lab.endpoints() == {}
    assert lab.frontend.run(lambda intent: intent.ports.list(network="both")) == []

    lab.network("v4", "10.0.0.0/24", transport=Transport.GRE)
    assert lab.endpoint("accepted", network="v4", host="h1").plug.mtu_bytes < 1280
