"""The port of a hypervisor's tap: by its MAC, and among several taps."""

from dataclasses import replace

import pytest

from plait.agent.machines.matching import Match, match
from plait.model.entities import Port
from plait.model.networks.libvirt import interface_id, is_tap_of_other
from plait.net.ovs.vswitch.index import FOUND_PORT, SwitchIndex
from plait.net.ovs.vswitch.stale_taps import plan_stale_taps
from plait.net.ovs.vswitch.types import Interface
from plait.wire.ovsdb.replica import RowChange
from plait.wire.ovsdb.values import Uuid

MAC, OTHER_MAC = "52:54:00:00:00:01", "52:54:00:00:00:02"
UUID = "0a1b2c3d-4e5f-4000-8000-000000000000"
TAP = Interface("vnet0", foreign_id=UUID, attached_mac=MAC, machine="its-uuid")


def port(number: int, **fields) -> Port:
    return Port(**{"id": f"{number:016x}", "name": f"vm-{number}", "network": "n1", "mac": MAC} | fields)


ONE, RIVAL = port(1), port(2, network="n2")
PASTED = replace(TAP, foreign_id=interface_id(ONE.id))


def outcome(tap: Interface, *holders: Port, named: Port | None = None) -> tuple[str | None, str | None]:
    found, fault = match(tap, named, holders)
    return found, fault and fault.kind.code


def test_a_tap_gets_the_only_port_with_its_mac_or_is_reported():
    assert outcome(TAP, ONE) == (ONE.id, None)
    assert outcome(TAP) == (None, "machine-without-port")


def test_a_mac_of_several_ports_binds_and_unbinds_nothing():
    assert outcome(TAP, ONE, RIVAL) == (None, "machine-mac-ambiguous")
    assert outcome(replace(TAP, found_port=RIVAL.id), ONE, RIVAL) == (RIVAL.id, "machine-mac-ambiguous")


@pytest.mark.parametrize("id", [ONE.id, ONE.name, interface_id(ONE.id)])
def test_a_known_id_with_its_mac_wins(id):
    assert match(replace(TAP, foreign_id=id, found_port=RIVAL.id), None, [ONE, RIVAL]) == Match()


@pytest.mark.parametrize(
    "fields",
    [
        {"host": "h1", "device": "veth0"},
        {"workload": "shop/web"},
        {"pod": "shop/web/1"},
        {"tenant": ""},
        {"name": UUID.replace("0a", "ff")},
    ],
    ids=str,
)
def test_ports_of_containers_and_of_neutron_are_never_found(fields):
    assert outcome(TAP, port(1, **fields)) == (None, "machine-without-port")


def test_a_tap_of_nova_finds_no_port_by_its_mac():
    assert outcome(replace(TAP, name=f"tap{UUID[:11]}"), ONE) == (None, None)


def test_a_clone_is_named_and_gets_the_port_that_its_report_advises():
    original = port(1, mac=OTHER_MAC)
    fault = match(PASTED, original, []).fault
    assert "machine its-uuid at device vnet0" in fault.text
    assert f"--mac {MAC}" in fault.remedy
    assert outcome(PASTED, RIVAL, named=original) == (RIVAL.id, None)


def test_a_pasted_interface_without_port_security_keeps_its_network():
    assert outcome(PASTED, RIVAL, named=port(1, mac=OTHER_MAC, security=False)) == (None, None)


def taps_of(known: Port, *taps: tuple[str, str, str]) -> list[str]:
    """Return the port's devices, the counting one first. Taps are (iface-id, MAC, note), from `vnet9` on."""
    index = SwitchIndex(lambda id: ONE.id if id == PASTED.foreign_id else id, {known.id: known}.get)
    rows = []
    for number, (id, mac, note) in enumerate(taps, 9):
        name, ids = f"vnet{number}", {"iface-id": id, "attached-mac": mac}
        holder = {"name": name, "interfaces": frozenset({Uuid(name)}), "external_ids": {FOUND_PORT: note}}
        rows.append(
            ("Interface", name, {"name": name, "ofport": number, "ifindex": number, "external_ids": ids})
        )
        rows.append(("Port", f"of-{name}", holder))
    ports = frozenset(Uuid(uuid) for table, uuid, _ in rows if table == "Port")
    rows.append(("Bridge", "bridge", {"name": "br-int", "ports": ports}))
    index.apply([RowChange(table, Uuid(uuid), None, row) for table, uuid, row in rows])
    return [tap.name for tap in index.with_port_id(known.id, "br-int")]


def test_a_tap_with_another_mac_or_a_later_one_does_not_displace_a_machine():
    original, clone = (PASTED.foreign_id, MAC, ""), (PASTED.foreign_id, OTHER_MAC, "")
    assert taps_of(ONE, clone) == []
    assert taps_of(port(1, security=False), clone, original) == ["vnet10", "vnet9"]
    assert taps_of(ONE, original, original) == ["vnet9", "vnet10"]


TRANSIENT = {"transient": "true"}
RUNNING = {"ofport": 1, "ifindex": 7, "mac_in_use": "fe:54:00:00:00:01"}


@pytest.mark.parametrize(
    ("columns", "other_config", "is_stale"),
    [
        (RUNNING, TRANSIENT, False),
        ({}, TRANSIENT, False),  # The switch has not opened the tap yet.
        (RUNNING | {"mac_in_use": "3a:11:22:33:44:55"}, TRANSIENT, False),
        (RUNNING | {"mac_in_use": "fe:11:22:33:44:55"}, TRANSIENT, False),  # One random MAC in 64.
        (
            {"ofport": -1, "error": "could not add network device vnet0 to ofproto (No memory)"},
            TRANSIENT,
            False,
        ),
        (RUNNING | {"mac_in_use": "fe:54:00:00:00:02"}, TRANSIENT, True),
        (RUNNING | {"ifindex": 0}, TRANSIENT, True),
        ({"ofport": -1, "error": "could not open network device vnet0 (No such device)"}, TRANSIENT, True),
        (
            {"ofport": -1, "error": "could not add vnet0 to ofproto (Device or resource busy)"},
            TRANSIENT,
            True,
        ),
        (RUNNING | {"ifindex": 0}, {}, False),
        (RUNNING | {"mac_in_use": "fe:ff:ff:ff:ff:ff"}, {}, False),
    ],
)
def test_a_row_of_libvirt_binds_no_port_and_is_removed_if_its_tap_is_gone_or_another_machines(
    columns, other_config, is_stale
):
    index, ids = SwitchIndex(), {"iface-id": ONE.id, "attached-mac": MAC}
    rows = {
        "Interface": {"name": "vnet0", "external_ids": ids, **columns},
        "Port": {"name": "vnet0", "interfaces": Uuid("Interface"), "other_config": other_config},
        "Bridge": {"name": "br-int", "ports": Uuid("Port")},
    }
    index.apply([RowChange(table, Uuid(table), None, row) for table, row in rows.items()])
    assert len(index.with_port_id(ONE.id, "br-int")) == (not is_stale)
    assert not (is_stale and index.interfaces["vnet0"].is_attached)
    assert [step["op"] for step in plan_stale_taps(index, "br-int")] == ["wait", "wait", "mutate"] * is_stale
    assert plan_stale_taps(index, "br-other") == []


@pytest.mark.parametrize(
    ("device_mac", "is_of_other"),
    [("fe:16:3e:00:00:01", False), ("fe:16:3e:00:00:02", True), ("fe:54:00:00:00:01", True)],
)
def test_another_machines_tap_has_the_prefix_of_libvirt_or_of_the_rows_mac(device_mac, is_of_other):
    assert is_tap_of_other(device_mac, "00:16:3e:00:00:01") == is_of_other


def test_a_note_counts_only_for_the_tap_that_it_was_written_for():
    note = f"{ONE.id} {MAC} {UUID}"
    assert taps_of(ONE, (UUID, MAC, note), ("another", MAC, note)) == ["vnet9"]
    assert taps_of(port(1, security=False), (UUID, OTHER_MAC, note)) == []
    assert taps_of(ONE, (UUID, MAC, note), (PASTED.foreign_id, MAC, "")) == ["vnet10", "vnet9"]
