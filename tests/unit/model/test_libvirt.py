"""Ports as libvirt names and describes them."""

from random import Random
from uuid import UUID
from xml.etree.ElementTree import fromstring

from plait.model.entities import Port
from plait.model.networks.libvirt import interface_id, interface_xml, port_in


def test_only_the_uuid_of_a_port_names_it():
    random = Random(0)
    for _ in range(200):
        port = random.randbytes(8).hex()
        written = str(UUID(interface_id(port)))
        assert port_in(written) == port
        at = random.randrange(len(written))
        assert port_in(written[:at] + random.choice(("", "00", "/", "\n")) + written[at + 1 :]) is None
        assert port_in(str(UUID(bytes=random.randbytes(16)))) is None


def test_an_interface_keeps_offloads_that_the_hosts_take_and_quotes_its_bridge():
    port = Port(id="0" * 16, name="vm", network="0" * 8, mac="02:00:00:00:00:01")
    element = fromstring(interface_xml(port, bridge="a'<b", mtu_bytes=None, has_offloads=True))
    assert [child.tag for child in element] == ["mac", "model", "source", "virtualport"]
    assert element[2].get("bridge") == "a'<b"
