"""The remains of ML2/OVS and OVN. `KIND=ml2ovs scripts/machines` has Neutron's real agents."""

import asyncio
from pathlib import Path
from types import SimpleNamespace

import pytest

from plait.doctor import self_checks
from plait.doctor.checks import former_backend
from plait.doctor.facts import Facts, Finding
from plait.net.ovs.vswitch.index import OWNED, SwitchIndex
from plait.wire.ovsdb.replica import RowChange
from plait.wire.ovsdb.values import Uuid

ID = "0a1b2c3d-4e5f-4a6b-8c7d-9e0f1a2b3c4d"
VIF = {"iface-id": ID, "attached-mac": "fa:16:3e:00:00:01"}
NEUTRONS = {"fail_mode": "secure", "protocols": frozenset({"OpenFlow10", "OpenFlow13"})}


class Host:
    """A host whose agent has `br-int` and the mapped bridge `br-ex`."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.config = SimpleNamespace(
            bridge="br-int",
            bridge_mappings=[SimpleNamespace(bridge="br-ex")],
            ovsdb="unix:db.sock",
            ovs_rundir=Path("/var/run/openvswitch"),
        )
        self._bridges = {"br-int": {"fail_mode": "secure"}, "br-ex": {}}
        self._rows = []
        self.in_verdict = set()
        self.flows = "duration=9s, n_packets=0, n_bytes=0, priority=0,actions=NORMAL\n"

    def bridge(self, name, target=None, *, is_connected=False, **columns):
        self._bridges[name] = columns
        if target:
            self._rows.append(("Controller", f"of-{name}", {"target": target, "is_connected": is_connected}))
            columns["controller"] = Uuid(f"of-{name}")

    def port(self, name, bridge="br-int", *, holder=(), **columns):
        self._rows.append(("Interface", name, {"name": name, **columns}))
        self._rows.append(("Port", f"has-{name}", {"name": name, "interfaces": Uuid(name), **dict(holder)}))
        self._bridges[bridge]["ports"] = self._bridges[bridge].get("ports", frozenset()) | {
            Uuid(f"has-{name}")
        }

    def switch(self, **columns):
        self._rows.append(("Open_vSwitch", "root", columns))

    def file(self, path, text="", *, to=None):
        (file := self.root / path).parent.mkdir(parents=True, exist_ok=True)
        file.symlink_to(to) if to else file.write_text(text)

    def findings(self) -> dict[str, str]:
        index = SwitchIndex()
        bridges = [("Bridge", f"bridge-{name}", {"name": name, **row}) for name, row in self._bridges.items()]
        index.apply([RowChange(table, Uuid(id), None, row) for table, id, row in (*self._rows, *bridges)])
        facts = Facts(config=self.config, address="", database=index, vswitchd="", living={})

        async def check():
            return [each async for each in former_backend.former_backend(facts) if isinstance(each, Finding)]

        findings = asyncio.run(check())
        self.in_verdict = {each.fault.kind.code for each in findings if not each.is_advice}
        return {each.fault.kind.code: each.fault.text for each in findings}


@pytest.fixture
def host(tmp_path, monkeypatch):
    for name, folder in {"NAMED": "netns", "_UNITS": "units", "_CGROUPS": "cgroups"}.items():
        monkeypatch.setattr(former_backend, name, tmp_path / folder)
    host = Host(tmp_path)

    async def appctl(rundir, command, bridge):
        return f"{host.flows}table_id=254, duration=9s, priority=0,reg0=0x2,actions=drop\n"

    monkeypatch.setattr(former_backend, "appctl", appctl)
    return host


@pytest.fixture
def untidy(host):
    """A host with a leftover of each kind, apart from a mapped bridge."""
    host.bridge("br-tun", "tcp:127.0.0.1:6633", **NEUTRONS)
    host.port("patch-int", "br-tun", type="patch")
    host.bridge("br-vlan", "tcp:127.0.0.1:6633", **NEUTRONS)
    host.port("qr-0a1b2c3d-4e", type="internal", external_ids=VIF)
    limited = {"other_config": {"net_uuid": ID}}
    host.port("tap0a1b2c3d-4e", external_ids=VIF, ingress_policing_rate=500, holder=limited)
    host.file(f"netns/qdhcp-{ID}")
    for unit in ("neutron-ovs-cleanup", "neutron-l3-agent", "ovn-host"):
        host.file(f"units/multi-user.target.wants/{unit}.service")
    host.file("units/neutron-l3-agent.service", to="/dev/null")
    host.file("cgroups/neutron-l3-agent.service/cgroup.procs", "71\n72\n")
    return host


def test_each_agent_repeats_the_check():
    assert "former-backend" in self_checks.CHECKS


@pytest.mark.parametrize(
    ("target", "columns", "is_reported"),
    [
        ("tcp:127.0.0.1:6633", NEUTRONS, True),
        ("tcp:127.0.0.1:6633", {**NEUTRONS, "fail_mode": "standalone"}, True),
        (None, {"fail_mode": "secure"}, True),
        ("tcp:192.0.2.9:6653", {"fail_mode": "secure", "is_connected": True}, False),
        ("tcp:192.0.2.9:6653", {"fail_mode": "standalone"}, False),
        (None, {}, False),
    ],
)
def test_a_mapped_bridge_is_reported_if_it_would_boot_without_flows(host, target, columns, is_reported):
    host.bridge("br-ex", target, **columns)
    remedies = [text.rpartition(": ")[2] for text in host.findings().values()]
    assert remedies == ["ovs-vsctl del-controller br-ex -- del-fail-mode br-ex"] * is_reported


def test_a_secure_bridge_with_static_flows_is_no_part_of_the_verdict(host):
    host.bridge("br-ex", fail_mode="secure")
    assert ": unless a script installs its flows" in host.findings()["bridge-uncontrolled"]
    assert host.in_verdict == set()
    host.bridge("br-ex", **NEUTRONS)
    assert "unless" not in host.findings()["bridge-uncontrolled"]
    assert host.in_verdict == {"bridge-uncontrolled"}


def test_a_secure_bridge_without_flows_is_part_of_the_verdict(host):
    host.bridge("br-ex", fail_mode="secure")
    host.flows = ""
    assert host.findings().keys() == host.in_verdict == {"bridge-uncontrolled"}


@pytest.mark.parametrize(
    ("target", "columns", "is_reported"),
    [
        ("tcp:127.0.0.1:6633", {"fail_mode": "secure"}, True),
        ("tcp:127.0.0.1:16633", NEUTRONS, True),
        (None, NEUTRONS, True),
        ("tcp:127.0.0.1:16633", {**NEUTRONS, "is_connected": True}, False),
        (None, {"fail_mode": "secure"}, False),
    ],
)
def test_the_tunnel_bridge_is_reported_with_either_sign_of_neutrons_agent(host, target, columns, is_reported):
    host.bridge("br-tun", target, **columns)
    assert list(host.findings()) == ["former-tunnels"] * is_reported


@pytest.mark.parametrize(
    ("target", "own"), [("tcp:192.0.2.9:6653", "br-int"), ("tcp:127.0.0.1:6633", "br-plait")]
)
def test_the_remedy_for_a_controller_that_may_be_wanted_is_to_start_it(host, target, own):
    host.config.bridge = own
    host.bridge("br-ex", target, **NEUTRONS)
    assert ": start that controller; " in host.findings()["bridge-uncontrolled"]
    assert host.in_verdict == {"bridge-uncontrolled"}


def test_the_name_of_a_bridge_is_quoted_in_its_remedy(host):
    for name in ("a;b", "c$d"):
        host.bridge(name, "tcp:127.0.0.1:6633", **NEUTRONS)
    host.port("patch-int", "c$d", type="patch")
    findings = host.findings()
    assert findings["bridge-uncontrolled"].endswith("del-controller 'a;b' -- del-fail-mode 'a;b'")
    assert findings["former-tunnels"].endswith("del-br 'c$d'")


def test_nothing_is_reported_beside_ovn_on_a_bridge_of_another_name(untidy):
    untidy.switch(external_ids={"ovn-bridge": "br-ovn"})
    assert untidy.findings() != {}
    untidy.bridge("br-ovn")
    assert untidy.findings() == {}


def test_nothing_is_reported_beside_neutrons_agent_on_a_bridge_of_another_name(untidy):
    untidy.bridge("br-neutron", "tcp:127.0.0.1:6633", is_connected=True, **NEUTRONS)
    assert untidy.findings() == {}


def test_patch_ports_that_only_have_such_names_are_not_reported(host):
    host.bridge("br-dmz")
    for near, far, ids in (("int-dmz", "to-plait", {}), ("int-lan", "phy-lan", VIF), ("lab", "phy-lab", {})):
        host.port(near, type="patch", options={"peer": far}, external_ids=ids)
        host.port(far, "br-dmz", type="patch", options={"peer": near})
    assert host.findings() == {}


def test_both_ends_of_a_former_uplink_are_reported(host):
    host.port("int-br-ex", type="patch", options={"peer": "phy-br-ex"})
    host.port("phy-br-ex", "br-ex", type="patch", options={"peer": "int-br-ex"})
    assert "2 ports (int-br-ex, phy-br-ex)" in host.findings()["former-ports"]


def test_the_tunnels_bridge_is_never_made_a_normal_switch(host):
    host.bridge("br-tun", "tcp:127.0.0.1:6633", **NEUTRONS)
    assert host.findings().keys() == {"former-tunnels"}
    host.port("patch-tun", type="patch", options={"peer": "patch-int"})
    host.port("patch-int", "br-tun", type="patch", options={"peer": "patch-tun"})
    assert "1 port (patch-tun)" in host.findings()["former-ports"]


def test_each_leftover_is_reported_with_its_command(untidy):
    findings = untidy.findings()
    assert findings.keys() == {
        *("bridge-uncontrolled", "former-tunnels", "former-ports", "former-limits"),
        *("former-namespaces", "former-units", "former-processes"),
    }
    assert findings["bridge-uncontrolled"].endswith("del-fail-mode br-vlan")
    assert findings["former-tunnels"].endswith("del-br br-tun")
    assert findings["former-units"].endswith(": systemctl mask ovn-controller neutron-ovs-cleanup")
    assert (
        "unit neutron-l3-agent of the former back end still has 2 processes" in findings["former-processes"]
    )


def test_nothing_is_reported_beside_a_back_end_on_another_bridge(untidy):
    untidy.config.bridge = "br-plait"
    assert untidy.findings() == {}


@pytest.mark.parametrize("columns", [{"target": "tcp:127.0.0.1:6633"}, {"external_ids": {"ct-zone-a": "1"}}])
def test_nothing_is_reported_before_the_host_has_switched(untidy, columns):
    untidy.bridge("br-int", **columns)
    assert untidy.findings() == {}


def test_an_agent_with_a_switch_of_its_own_ignores_the_machines_units_and_namespaces(untidy):
    untidy.config.ovs_rundir = Path("/run/lab/h1")
    assert not untidy.findings().keys() & {"former-namespaces", "former-units", "former-processes"}


@pytest.mark.parametrize(
    ("name", "bridge", "columns"),
    [
        *((f"{kind}-0a1b2c3d-4e", "br-int", {"external_ids": VIF}) for kind in ("qg", "ha", "sg", "fg")),
        ("tap0a1b2c3d-4e", "br-int", {"type": "internal", "external_ids": VIF}),
        ("tap99999999-90", "br-int", {"external_ids": {"iface-id": ID}}),
        ("int-br-ex", "br-int", {"type": "patch"}),
        ("phy-br-ex", "br-ex", {"type": "patch", "options": {"peer": "int-br-ex"}}),
        (f"patch-provnet-{ID}-to-br-int", "br-ex", {"type": "patch"}),
    ],
)
def test_a_port_of_a_former_agent_is_reported(host, name, bridge, columns):
    host.port(name, bridge, **columns)
    assert name in host.findings()["former-ports"]


def test_a_host_with_things_that_only_look_alike_is_not_reported(host):
    host.port("tap0a1b2c3d-4e", external_ids=VIF, holder={"other_config": {"net_uuid": ID}, "tag": 1})
    host.port("tap11111111-10", external_ids={"iface-id": f"11111111-10{ID[11:]}"})
    host.port("tap22222222-20", external_ids={"iface-id": "p1", OWNED[0]: OWNED[1]})
    host.port("tap33333333-33", type="internal", admin_state="up", external_ids=VIF)  # Manila's
    host.port("o-hm0", type="internal", external_ids=VIF)
    host.port("tpi-0a1b2c3d-4e", type="patch", external_ids=VIF)
    host.port("vnet0", external_ids=VIF, ingress_policing_rate=500, holder={"qos": Uuid("libvirt's")})
    host.bridge("s1", "tcp:127.0.0.1:6633", fail_mode="secure")  # Mininet's
    host.port("phy-s1", "br-ex", type="patch", options={"peer": "int-s1"})
    host.port("int-s1", "s1", type="patch", options={"peer": "phy-s1"})
    host.file("netns/snat-test")
    host.file("units/multi-user.target.wants/neutron-api.service")
    host.file("units/multi-user.target.wants/neutron-l3-agent.service", to="/removed.service")
    host.file("units/multi-user.target.wants/ovn-host.service")
    host.file("units/ovn-controller.service", to="/dev/null")
    host.file("cgroups/neutron-l3-agent.service/cgroup.procs")
    assert host.findings() == {}
