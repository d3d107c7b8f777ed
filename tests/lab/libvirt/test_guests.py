"""docs/how-to/libvirt.md with a real libvirt and a Linux guest, on hosts with a cluster's defaults.

The tests share one guest, because a boot takes long. Each leaves it running on h1.
"""

import json
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.support import power
from tests.support.daemons.libvirt import (
    BOOT_S,
    DEBIAN_INITRD,
    INITRD,
    Libvirt,
    Shell,
    accepts,
    blocks,
)

from plait.lab.errors import CommandError
from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.pinger import Pinger
from plait.lab.processes import spawn
from plait.lab.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not INITRD.exists(), reason="make libvirt runs it")]

(PREPARE,) = blocks("libvirt.md", "sh h1 h2")
CREATE, START, MIGRATE, CLONE, PASTE = blocks("libvirt.md", "sh h1")
ADDRESS = "10.7.0.10"


class Site:
    """Two hypervisors, and a third host with a client in the guide's network."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.h1, self.h2 = Libvirt(lab.host("h1")), Libvirt(lab.host("h2"))
        self.h1.start()
        self.h2.start()
        self.h2.follow(PREPARE)
        self.h1.follow(PREPARE + CREATE + START)
        self.client = lab.endpoint("client", network="machines", host="h3")

    def plait(self, words: str) -> str:
        return self.h1.host.run("sh", "-c", f"{plait_command()} {words}")

    def shell(self, address: str = ADDRESS) -> Shell:
        return Shell(self.client.namespace, address)

    def port(self, name: str = "vm-1"):
        return self.lab.frontend.run(lambda intent: intent.ports.get(name))

    def is_filtered(self, address: str = ADDRESS) -> bool:
        return [accepts(self.client.namespace, address, number) for number in (22, 23)] == [True, False]

    def wait_for_faults(self, *codes: str) -> None:
        def are_reported() -> bool:
            status = self.plait("status -o json || true")
            print(problems := json.loads(status)["problems"])
            return {each["code"] for each in problems} == set(codes)

        wait_until(are_reported, f"`plait status` reports {codes}", timeout_s=BOOT_S, every_s=4)


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(hosts=3, cluster=True, provider=True, userspace=True) as lab:
        lab.start_agents(timeout_s=90)
        yield lab


@pytest.fixture(scope="module")
def site(lab: Lab) -> Site:
    return Site(lab)


def test_the_guides_guest_downloads_10_mb_behind_its_security_group(lab, site):
    with site.shell() as guest:
        print(site.plait("port libvirt vm-1"), site.plait("port list --network machines"))
        assert guest.downloads(site.client.namespace, site.client.v4)
        assert guest.downloads(lab.settings.namespace("far"), FAR_V4)
        assert ":23 " in guest.run("netstat -ltn")
    assert site.is_filtered()
    site.wait_for_faults()


def test_guests_keep_their_macs_and_rules_over_a_power_failure(lab, site):
    """The second guest has a tap that the agent creates."""
    site.plait("port plug vm-2 --network machines --tap --group servers")
    site.h1.define("vm-2", site.plait("port libvirt vm-2"))
    site.h1.virsh("autostart", "vm-2")
    site.h1.virsh("start", "vm-2", "--paused")
    before = site.port("vm-1"), site.port("vm-2")
    power.cut(lab, "h1")
    power.restore(lab, "h1")
    lab.start_agents(timeout_s=90)
    site.h1.start()
    for port in before:
        with site.shell(port.ips[0]) as guest:
            assert guest.run("cat /sys/class/net/eth0/address") == port.mac
            assert guest.downloads(site.client.namespace, site.client.v4)
        assert site.is_filtered(port.ips[0])
        assert site.port(port.name) == port
    site.wait_for_faults()
    site.h1.virsh("destroy", "vm-2")
    site.plait("port unplug vm-2")


def test_a_guest_keeps_its_connection_over_a_restart_of_open_vswitch(lab, site):
    host = site.h1.host
    with site.shell() as guest:
        host.switch.kill_ovsdb()
        host.switch.start_ovsdb()
        host.restart_vswitchd()
        assert guest.run("echo still") == "still"
    site.wait_for_faults()


def test_a_guest_with_a_static_address_is_a_notice_until_its_port_has_that(lab, site):
    def is_noticed() -> bool:
        return "uses the address 10.7.0.99" in site.plait("status")

    with site.shell() as guest:
        guest.run("ip address add 10.7.0.99/32 dev eth0; arping -c 2 -s 10.7.0.99 10.7.0.1")
        wait_until(is_noticed, "the status has the notice", timeout_s=60, every_s=1)
        site.plait("port set vm-1 --address-pair 10.7.0.99")
        wait_until(lambda: not is_noticed(), "the notice has ended", timeout_s=60, every_s=1)
        guest.run("ip address del 10.7.0.99/32 dev eth0")
    site.plait("port set vm-1 --no-address-pairs")


def test_a_guest_behind_a_security_group_boots_from_the_network_by_the_guides_rule(lab, site):
    server, log = lab.endpoint("boot", network="machines", host="h3"), site.h1.directory / "tftp.log"
    (site.h1.directory / "pxelinux.0").write_text("#!ipxe\nchain second\n" + "# Several blocks.\n" * 500)
    (site.h1.directory / "second").write_text("#!ipxe\nsleep 999\n")
    tftp = f"--conf-file= --pid-file= --port=0 --user=root --enable-tftp --tftp-root={site.h1.directory}"
    dnsmasq = ["dnsmasq", "--keep-in-foreground", "--log-facility=-", *tftp.split()]
    process = spawn(dnsmasq, name="tftp", journal=lab.journal.path, log=log, namespace=server.namespace)
    (guide,) = blocks("virtual-machines.md", "sh h1")
    site.plait("port create pxe --network machines --group servers")
    site.h1.follow(guide.replace("vm-1", "pxe").replace("10.0.0.9", server.v4))
    nic = re.sub(r"type='virtio'", "type='e1000'", site.plait("port libvirt pxe"))
    site.h1.define("pxe", nic, boot="<boot dev='network'/>")
    site.h1.virsh("start", "pxe")
    wait_until(lambda: re.search(r"sent \S+/second", log.read_text()), "iPXE runs the file", timeout_s=BOOT_S)
    process.kill()
    site.h1.follow("virsh destroy pxe\nplait port delete pxe\nplait rule remove servers tftp")


def test_a_cancelled_migration_prepares_the_target_and_leaves_the_port(lab, site):
    def is_prepared() -> bool:
        return any(f"dl_dst={site.client.mac}" in flow for flow in site.h2.host.switch.flows())

    with site.shell() as guest, ThreadPoolExecutor() as pool:
        before = site.port()
        assert not is_prepared()
        migration = pool.submit(site.h1.virsh, "migrate", "--live", "--bandwidth=1", "vm-1", site.h2.uri)
        wait_until(is_prepared, "h2 has the flows to the guest's neighbours", timeout_s=60, every_s=0.5)
        assert guest.run("echo copying") == "copying"
        wait_until(lambda: "Data processed" in site.h1.virsh("domjobinfo", "vm-1"), "libvirt copies")
        site.h1.virsh("domjobabort", "vm-1")
        assert isinstance(migration.exception(), CommandError)
        wait_until(lambda: not is_prepared(), "h2 has left the network", every_s=0.5)
        assert guest.run("echo cancelled") == "cancelled"
    assert site.port() == before
    site.h1.virsh("migrate-setspeed", "vm-1", "10000")


def test_a_connection_survives_live_migrations_without_a_command_of_plait(lab, site):
    site.plait("rule add servers --protocol icmp")
    with site.shell() as guest:
        before = site.port()
        wait_until(lambda: site.client.reaches(ADDRESS), "the rule admits pings")
        pings = Pinger(site.client.namespace, [ADDRESS], interval_s=0.02).start()
        site.h1.follow(MIGRATE.replace("qemu+ssh://h2/system", site.h2.uri))  # The lab has no SSH.
        assert guest.run("echo there") == "there"
        print("lost pings, at 50 a second:", pings.stop(wait_s=2).lost)
        print(site.h2.virsh("domjobinfo", "vm-1", "--completed"))
        assert site.port().host == "h2"
        assert site.is_filtered()
        assert guest.downloads(lab.settings.namespace("far"), FAR_V4)
        site.h2.virsh("migrate", "--live", "--persistent", "--undefinesource", "vm-1", site.h1.uri)
        assert guest.run("echo back") == "back"
    site.h1.virsh("autostart", "vm-1")
    site.wait_for_faults()
    assert (site.port().host, site.port().sequence) == ("h1", before.sequence + 2)
    wait_until(lambda: not lab.differences(), "all flows equal a fresh compile")


def test_a_handwritten_interface_is_corrected_or_reported(lab, site):
    site.plait("port create vm-3 --network machines")
    printed = site.plait("port libvirt vm-3")
    site.h2.define("vm-3", re.sub(r"<mac .*?>|<mtu .*?>|<driver>.*</driver>", "", printed, flags=re.S))
    site.h2.virsh("start", "vm-3")
    site.wait_for_faults("machine-mac")
    assert site.port("vm-3").host is None
    site.plait(f"port set vm-3 --mac {site.h2.virsh('domiflist', 'vm-3').split()[-1]}")
    printed = site.plait("port libvirt vm-3")
    site.wait_for_faults("machine-offloads")
    assert "checksum offload" in site.plait("why client vm-3 --port 22 || true")
    site.h2.virsh("destroy", "vm-3")
    site.h1.define("vm-3", re.sub(r"<mtu .*?>", "", printed))
    site.h1.virsh("start", "vm-3")
    with site.shell(site.port("vm-3").ips[0]) as guest:
        assert guest.downloads(site.client.namespace, site.client.v4)
    site.wait_for_faults()
    mac = site.port("vm-3").mac
    site.plait("port delete vm-3")
    site.wait_for_faults("machine-without-port")
    site.h1.virsh("detach-interface", "vm-3", "bridge", "--mac", mac, "--persistent")
    site.wait_for_faults()
    site.h1.virsh("destroy", "vm-3")


def test_a_clone_gets_its_own_port_and_never_that_of_a_pasted_original(lab, site):
    site.h1.define("template")
    site.h1.follow(PASTE.replace("vm-3", "template"))
    clone, create, start = CLONE.replace("vm-1", "template").replace("vm-2", "clone").splitlines()
    site.h1.follow(f"{clone}\n{start}\nvirsh start template")
    with site.shell(site.port("template").ips[0]) as original:
        site.wait_for_faults("machine-mac")
        assert site.h1.virsh("domuuid", "clone").strip() in site.plait("status -o json || true")
        site.h1.follow(create)
        with site.shell(site.port("clone").ips[0]) as guest:
            assert guest.run("cat /sys/class/net/eth0/address") == site.port("clone").mac
        assert original.run("cat /sys/class/net/eth0/address") == site.port("template").mac
    site.wait_for_faults()
    site.h1.follow("virsh destroy clone\nvirsh destroy template\nplait port delete clone template")


def test_a_guest_with_systemd_resolves_short_names_and_has_egress_beside_an_internal_nic(lab, site):
    site.plait("network create storage --internal --subnet 10.8.0.0/24")
    disk, nics = lab.endpoint("disk", network="storage", host="h3"), ""
    for network in ("machines", "storage"):
        site.plait(f"port create debian-{network} --network {network}")
        nics += f" --network network=plait,mac={site.port(f'debian-{network}').mac}"
    install = re.sub(r"--network \S+ --autostart", nics, START.replace("vm-1", "debian"))
    site.h2.follow(install, initrd=DEBIAN_INITRD, memory_mib=512)
    with site.shell(site.port("debian-machines").ips[0]) as guest:
        assert guest.run("systemctl is-active systemd-networkd-wait-online") == "active"
        assert "nameserver 127.0.0.53" in guest.run("cat /etc/resolv.conf")
        assert re.findall(r"default via (\S+)", guest.run("ip route")) == ["10.7.0.1"]
        for neighbour in (site.client, disk):
            assert f"from {neighbour.v4}" in guest.run(f"ping -c 3 {neighbour.name}")
            for server in ("10.7.0.1", "10.8.0.1"):  # Without resolved, a guest asks only one of them.
                assert (
                    neighbour.v4 in guest.run(f"busybox nslookup -type=a {neighbour.name} {server}").split()
                )
        assert guest.downloads(lab.settings.namespace("far"), FAR_V4)
    site.wait_for_faults()
    site.h2.virsh("destroy", "debian")
