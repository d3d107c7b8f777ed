"""A bare-metal machine boots as under Ironic: its UEFI firmware gets iPXE, and iPXE gets the script.

The machine is QEMU with OVMF. Its card has no option ROM, because QEMU's ROMs are iPXE themselves.
"""

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from tests.support.outside import outside_machine

from plait.intent import Intent, PortSpec
from plait.intent.ports.dhcp_options import parse_option
from plait.lab import netns
from plait.lab.host import PHYSICAL
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.entities import Ipv6Mode

pytestmark = [
    pytest.mark.lab,
    pytest.mark.slow,
    pytest.mark.skipif(shutil.which("qemu-system-x86_64") is None, reason="needs QEMU: scripts/setup qemu"),
]

VLAN, MAC = 310, "02:00:00:00:0c:01"
ADDRESSES = {4: "10.140.0.20", 6: "fd00:140::20"}
BOOT_S = 180


@pytest.fixture(scope="module")
def firmware() -> Path:
    """The root of Debian's packages with OVMF and iPXE."""
    unpack = Path(__file__).parents[3] / "scripts/unpack"
    return Path(subprocess.check_output([unpack, "this", "ovmf", "ipxe"], text=True).strip())


@pytest.fixture
def provisioning(lab: Lab) -> Iterator[str]:
    """The name of a VLAN with DHCP for both IP versions, and a router that advertises its prefix."""
    name = "provisioning"

    async def make(intent: Intent) -> None:
        await intent.networks.create(name, physical=PHYSICAL, vlan=VLAN)
        await intent.subnets.create(name, "10.140.0.0/24", gateway="10.140.0.1")
        await intent.subnets.create(name, "fd00:140::/64", gateway="fd00:140::1", ipv6_mode=Ipv6Mode.STATEFUL)
        await intent.routers.create(name)
        for subnet in await intent.subnets.list(name):
            await intent.interfaces.add(name, subnet.id)

    lab.frontend.run(make)
    yield name
    lab.frontend.run(lambda intent: intent.routers.delete(name, cascade=True))
    lab.frontend.run(lambda intent: intent.networks.delete(name, cascade=True))


def boot_options(version: int, server: str, *, by_http: bool) -> list[str]:
    """Return the options that Ironic gives a port, in Plait's notation."""
    code, host = ("67", server) if version == 4 else ("6/59", f"[{server}]")
    script = f"ipxe:{code}=text:http://{host}:8080/boot.ipxe"
    if by_http:
        loader = f"no-ipxe:{code}=text:http://{host}:8080/snponly.efi"
        return [script, loader, *(["60=text:HTTPClient"] if version == 4 else [])]
    if version == 6:
        return [script, f"no-ipxe:{code}=text:tftp://{host}/snponly.efi"]
    return [script, "no-ipxe:67=text:snponly.efi", f"66=text:{server}", f"150=ip:{server}"]


def machine(firmware: Path, version: int, *, by_http: bool) -> list[str]:
    """Return the command of a machine that tries only this kind of boot."""
    skipped = [f"IPv{10 - version}Support", *([f"IPv{version}PXESupport"] if by_http else [])]
    return [
        *("qemu-system-x86_64", "-nodefaults", "-display", "none", "-serial", "stdio", "-m", "256"),
        *("-bios", str(firmware / "usr/share/ovmf/OVMF.fd"), "-device", "virtio-rng-pci"),
        # OVMF's HTTP boot fails at once while the link-local address is still being tested.
        *(("-boot", "menu=on,splash-time=8000") if by_http and version == 6 else ()),
        *("-netdev", "tap,id=n,ifname=tap0,script=no,downscript=no,vnet_hdr=off"),
        *("-device", f"virtio-net-pci,netdev=n,mac={MAC},romfile=,bootindex=1"),
        *(word for name in skipped for word in ("-fw_cfg", f"name=opt/org.tianocore/{name},string=n")),
    ]


@contextmanager
def running(namespace: str, command: list[str], log: Path) -> Iterator[None]:
    with log.open("a") as output:
        process = subprocess.Popen(
            ["ip", "netns", "exec", namespace, *command],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
        )
    try:
        yield
    finally:
        process.kill()
        process.wait()
        print(log.read_text(errors="replace"))


@pytest.mark.parametrize("by_http", [False, True], ids=["PXE", "HTTP"])
@pytest.mark.parametrize("version", [4, 6])
def test_the_firmware_gets_the_loader_and_ipxe_the_script(
    lab: Lab, provisioning: str, firmware: Path, tmp_path: Path, version: int, by_http: bool
) -> None:
    conductor = lab.endpoint("conductor", network=provisioning, host="h2")
    texts = boot_options(version, conductor.v4 if version == 4 else conductor.v6, by_http=by_http)

    async def create(intent: Intent) -> None:
        spec = PortSpec(
            network=provisioning, name="node", host="h1", mac=MAC, addresses=(ADDRESSES[version],),
            is_bare_metal=True, dhcp_options=tuple(map(parse_option, texts)),
        )  # fmt: skip
        await intent.ports.wait_up(await intent.ports.create(spec), timeout_s=30)

    lab.frontend.run(create)
    shutil.copy(firmware / "usr/lib/ipxe/snponly.efi", tmp_path)
    (tmp_path / "boot.ipxe").write_text("#!ipxe\nimgfetch kernel\nsleep 999\n")
    (tmp_path / "kernel").write_text("Only the script names this file.")
    log = tmp_path / "servers.log"
    tftp = f"dnsmasq --no-daemon --conf-file=/dev/null --port=0 --enable-tftp --tftp-root={tmp_path}".split()
    http = [sys.executable, "-u", "-m", "http.server", "--bind", "::", "--directory", str(tmp_path), "8080"]

    def fetched() -> list[str]:
        """OVMF asks for the loader twice, first for its size."""
        return list(dict.fromkeys(re.findall(r"(?:sent \S+|GET )/(\S+)", log.read_text())))

    with ExitStack() as stack:
        stack.callback(conductor.delete)
        node = stack.enter_context(outside_machine(lab.outside, "node", vlan=VLAN))
        links = ["link add wire up type bridge mcast_snooping 0", "tuntap add tap0 mode tap"]
        links += [f"link set {device} master wire up" for device in ("eth0", "tap0")]
        netns.ip_batch(links, namespace=node)
        for server in (tftp, http):
            stack.enter_context(running(conductor.namespace, server, log))
        stack.enter_context(running(node, machine(firmware, version, by_http=by_http), tmp_path / "serial"))
        wait_until(lambda: "kernel" in fetched(), "iPXE runs the script", timeout_s=BOOT_S)
    assert fetched() == ["snponly.efi", "boot.ipxe", "kernel"]
