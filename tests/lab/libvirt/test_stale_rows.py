"""After a power cut, a guest outside Plait gets the tap name that a machine of Plait's had."""

import re
from collections.abc import Iterator

import pytest
from tests.support import power
from tests.support.daemons.libvirt import INITRD, Libvirt

from plait.diagnose.status import overview
from plait.intent import PortSpec
from plait.lab.host import LabHost
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until

MACS = {"files": "52:54:00:07:00:10", "nat": "52:54:00:08:00:10"}
SOURCES = {
    "files": "<source bridge='br-int'/><virtualport type='openvswitch'/>",
    "nat": "<source bridge='virbr0'/>",
}


class Imitated:
    """The steps by which libvirt gives a machine its tap (its util/virnetdevtap.c)."""

    def __init__(self, host: LabHost) -> None:
        self._host = host

    def boot(self) -> None:
        self._taps = 0

    def start(self, name: str) -> str:
        tap, self._taps = f"vnet{self._taps}", self._taps + 1
        self._host.run("ip", "tuntap", "add", tap, "mode", "tap")
        self._host.run("ip", "link", "set", tap, "address", f"fe{MACS[name][2:]}", "up")
        if name == "nat":
            self._host.run("ip", "link", "set", tap, "master", "virbr0")
        else:
            ids = f'external_ids:attached-mac="{MACS[name]}"', "external_ids:iface-id=random"
            row = "--may-exist", "add-port", "br-int", tap, "other_config:transient=true"
            self._host.switch.vsctl(*row, "--", "set", "interface", tap, *ids)
        return tap


class Real:
    """Its machines stay paused, because only their taps count."""

    def __init__(self, host: LabHost) -> None:
        self._libvirt = Libvirt(host)

    def boot(self) -> None:
        self._libvirt.start()

    def start(self, name: str) -> str:
        if name not in self._libvirt.virsh("list", "--all", "--name").split():
            nic = f"<mac address='{MACS[name]}'/><model type='e1000'/>{SOURCES[name]}"
            self._libvirt.define(name, f"<interface type='bridge'>{nic}</interface>")
        self._libvirt.virsh("start", name, "--paused")
        return re.findall(r"vnet\d+", self._libvirt.virsh("domiflist", name))[0]


@pytest.fixture
def lab() -> Iterator[Lab]:
    with Lab.up(hosts=1) as lab:
        lab.start_agents(timeout_s=90)
        lab.network("web", "10.0.0.0/24")
        yield lab


NEEDS_LIBVIRT = pytest.mark.slow, pytest.mark.skipif(not INITRD.exists(), reason="make libvirt runs it")


@pytest.mark.parametrize(
    ("kind", "is_agent_late"),
    [
        (Imitated, False),
        pytest.param(Imitated, True, marks=pytest.mark.slow),
        pytest.param(Real, False, marks=NEEDS_LIBVIRT),
    ],
)
def test_a_row_from_before_a_power_cut_binds_no_port(lab: Lab, kind, is_agent_late) -> None:
    def expect(*notices: str) -> None:
        def is_shown() -> bool:
            seen = lab.frontend.run(lambda intent: overview(intent.store))
            print(shown := (seen.verdict, tuple(notice.code for notice in seen.coded_notices)))
            return shown == ((), notices)

        wait_until(is_shown, f"the status is well, with the notices {notices}", timeout_s=60, every_s=0.5)

    def taps() -> list[str]:
        return re.findall(r"vnet\d+", host.switch.vsctl("list-ports", "br-int"))

    def wait_up() -> None:
        wait_until(lambda: lab.frontend.run(lambda intent: intent.ports.get("files")).host, "it is bound")
        port = lab.frontend.run(lambda intent: intent.ports.get("files"))
        lab.frontend.run(lambda intent: intent.ports.wait_up(port, timeout_s=60))
        expect()

    host = lab.host("h1")
    spec = PortSpec(name="files", network="web", mac=MACS["files"])
    lab.frontend.run(lambda intent: intent.ports.create(spec))
    (hypervisor := kind(host)).boot()
    assert hypervisor.start("files") == "vnet0"
    wait_up()

    power.cut(lab, "h1")
    power.restore(lab, "h1")
    assert taps() == ["vnet0"]
    host.run("ip", "link", "add", "virbr0", "type", "bridge")
    if is_agent_late:
        host.switch.kill_vswitchd()  # Or the kernel's datapath may take the tap before the bridge does.
    else:
        lab.start_agents(timeout_s=90)
        assert taps() == []
    hypervisor.boot()
    assert hypervisor.start("nat") == "vnet0"
    if is_agent_late:
        host.start_vswitchd()
        lab.start_agents(timeout_s=90)
    expect("port-down")
    assert taps() == []
    assert "master virbr0" in host.run("ip", "link", "show", "vnet0")
    assert hypervisor.start("files") == "vnet1"
    wait_up()

    host.restart_vswitchd()
    host.kill_agent()
    lab.start_agents(timeout_s=90)
    wait_up()
    assert taps() == ["vnet1"]
