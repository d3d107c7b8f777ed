"""Ports that a container runtime publishes by CNI lead in at the container's host."""

from pathlib import Path

from tests.lab.conftest import MakeContainer
from tests.lab.frontends.test_cni import cni
from tests.lab.outside.north_south import stream
from tests.lab.outside.test_published import at
from tests.lab.outside.ways import Inside

from plait.intent import Intent
from plait.lab import netns
from plait.lab.errors import LabError
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.entities import Network
from plait.model.routing.external import V6Egress


def test_a_port_that_a_runtime_publishes_leads_to_the_container_and_goes_with_it(
    lab: Lab, internet: Network, inside: Inside, container: MakeContainer
) -> None:
    one, socket = container(), lab.host("h1").agent_socket
    # It is in another network already, by which its default route leads.
    other = ("link add other type bridge", "link set other up", "addr add 192.0.2.2/24 dev other")
    netns.ip_batch([*other, "route add default via 192.0.2.1"], namespace=Path(one).name)
    config = {"network": inside.network.id, "external": internet.id}
    mapping = {"portMappings": [{"hostPort": 8090, "containerPort": 80, "protocol": "tcp"}]}
    code, result = cni(socket, "ADD", one, **config, runtimeConfig=mapping)
    assert not code, result
    address = result["ips"][0]["address"].partition("/")[0]

    def opens() -> bool:
        outside = at(lab, internet, "h1").get(4)
        if outside is None:
            return False
        try:
            behind = address, 80
            return stream(lab.outside.far, Path(one).name, outside, port=8090, behind=behind).stop().whole
        except LabError:
            return False

    wait_until(opens, "port 8090 of h1 leads to the container")
    assert cni(socket, "DEL", one, **config) == (0, None)
    assert not [
        each for each in lab.frontend.run(lambda intent: intent.published.list()) if each.number == 8090
    ]


def test_ports_of_a_container_are_published_by_one_of_its_networks(
    lab: Lab, internet: Network, inside: Inside, container: MakeContainer
) -> None:
    one, socket = container(), lab.host("h1").agent_socket

    async def make_office(intent: Intent) -> Network:
        made = await intent.networks.create("office", physical="office")
        await intent.subnets.create(made.id, "198.18.0.0/24")
        return made

    office = lab.frontend.run(make_office)
    other = Inside(lab, office, v6=V6Egress.NAT66)
    mapping = {"portMappings": [{"hostPort": 8091, "containerPort": 80, "protocol": "tcp"}]}
    first, second = (
        {"network": each.network.id, "external": to.id, "runtimeConfig": mapping}
        for each, to in ((inside, internet), (other, office))
    )
    assert not cni(socket, "ADD", one, **first)[0]
    refused = cni(socket, "ADD", one, interface="eth1", **second)[1]["msg"]
    assert "port 8091/tcp is already published for this container" in refused
    assert "configure one of the networks without 'external'" in refused
    assert not lab.frontend.run(lambda intent: intent.ports.list(network=other.network.id))
    assert cni(socket, "DEL", one, **first) == (0, None)
    other.remove()
    lab.frontend.run(lambda intent: intent.networks.delete(office.id, cascade=True))
