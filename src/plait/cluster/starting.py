"""The steps that `init`, `join` and `promote` have in common.

A manager's certificate names several addresses: etcd refuses a peer whose connection comes from one that it
does not name (`checkCertSAN` in listener_tls.go), and the kernel chooses that source, not etcd.
"""

import shutil
import time
from collections.abc import Iterable, Mapping, Sequence
from ipaddress import ip_address, ip_interface
from typing import Any

from plait.cluster import docker, options, services
from plait.cluster.admission import joining
from plait.cluster.etcd import etcd
from plait.cluster.files import Files
from plait.cluster.machine import addresses
from plait.cluster.machine.addresses import Addresses
from plait.cluster.pki import certificates
from plait.cluster.services import MachineError
from plait.cluster.steps import Step
from plait.net.devices import links
from plait.net.ip.netlink import device_with_address, has_kernel_datapath
from plait.net.ip.source_address import ANY_HOST, source_towards

OFF, MIGRATE, WIREGUARD = "off", "migrate", "wireguard"
"""The values of the agent's option `encryption`."""
LOOPBACK = "127.0.0.1"
_OPTIONAL_MODULE = "install openvswitch modprobe --ignore-install openvswitch || true"


def before_etcd(files: Files, own: Addresses) -> list[Step]:
    """Return a manager's first steps. The checks run first, so that a refusal leaves nothing behind."""

    async def check() -> None:
        if lack := etcd.lack_of_room():
            raise MachineError(f"{lack}: free some disk space")

    async def install() -> None:
        with services.kept_off(services.DEBIANS_ETCD):
            services.install({"etcd-server": "etcd"})

    installed = Step("install etcd", lambda: shutil.which(etcd.program()) is not None, install)
    room = Step("check the free disk space for etcd", files.etcd_settings.exists, check)
    return [check_address(own), room, installed]


def check_address(own: Addresses) -> Step:
    async def check() -> None:
        addresses.check(own)

    return Step(f"check this host's address {own}", lambda: False, check)


def check_switch() -> Step:
    """Return the step that starts Open vSwitch, whose unit fails without the kernel's module."""

    async def check() -> None:
        try:
            services.start_switch()
        except MachineError:
            if has_kernel_datapath():
                raise
            raise MachineError(
                "Open vSwitch does not start, and the kernel lacks the module openvswitch: install it (on "
                "Ubuntu linux-modules-extra; for LXC, load it on the host), or choose the slower userspace "
                f"datapath with: echo '{_OPTIONAL_MODULE}' >/etc/modprobe.d/openvswitch.conf"
            ) from None

    return Step("check that Open vSwitch runs", lambda: False, check)


def install_wireguard() -> Step:
    packages = {"wireguard-tools": "wg", "nftables": "nft"}
    if not services.has_module("wireguard"):
        packages["wireguard-go"] = "wireguard-go"

    async def install() -> None:
        services.install(packages)

    return Step("install WireGuard", lambda: not services.missing(packages), install)


def has_keys(files: Files, own: Addresses) -> bool:
    """Whether this host has the additional keys and certificates of a manager at these addresses."""
    pairs = (files.authority, files.administrator, files.server)
    if not all(pair.certificate.exists() and pair.key.exists() for pair in pairs):
        return False
    named = certificates.addresses(files.server.certificate.read_bytes())
    return named[0] == own.first and set(own.advertised) <= set(named) and names_sources(files)


def names_sources(files: Files) -> bool:
    """Whether this manager's certificate names the sources of its connections to the other managers."""
    named = certificates.addresses(files.server.certificate.read_bytes())
    return set(_source_addresses(joining.manager_addresses(files))) <= set(named)


def sign_certificates(files: Files, host: str, own: Addresses) -> Step:
    async def sign() -> None:
        issue_for_manager(files, host, own)

    return Step(f"sign a manager's certificates for {own}", lambda: has_keys(files, own), sign)


def issue_for_manager(files: Files, host: str, own: Addresses, *, server_key: bytes | None = None) -> None:
    """Sign a manager's certificates with its copy of the CA's key. `server_key` None creates a new key."""
    authority, now = files.authority.read(), time.time()
    files.administrator.write(certificates.issue(authority, certificates.ADMINISTRATOR, now=now))
    name, at = certificates.MANAGER + host, manager_addresses(files, own)
    files.server.write(certificates.issue(authority, name, now=now, addresses=at, key=server_key))


def has_etcd(files: Files, own: Addresses) -> bool:
    return files.read().etcd_addresses == own.advertised and services.is_active(etcd.service(files))


async def start_etcd(files: Files, settings: str) -> None:
    """Start etcd, and wait until it answers. Raises MachineError."""
    etcd.start(files, settings)
    await until_etcd_answers(files)


async def until_etcd_answers(files: Files) -> None:
    """Wait until etcd answers. Raises MachineError."""
    async with etcd.administration(files, etcd.endpoint(files)) as admin:
        await etcd.until_ready(files, admin, has_ended=lambda: not services.is_active(etcd.service(files)))


def as_member(
    files: Files,
    host: str,
    managers: Sequence[str],
    encryption: str,
    of_addresses: Mapping[str, Any] | None = None,
    *,
    mesh: options.MeshOptions = options.NO_MESH_OPTIONS,
) -> list[Step]:
    """Return the steps that set up the agent. `of_addresses`: see `addresses.as_options`."""
    wanted: dict[str, Any] = {
        "host": host,
        "store": options.store_url(files, managers),
        **options.shared(encryption, mesh),
        **(of_addresses or {}),
    }
    if docker.is_installed():
        wanted["docker"] = True

    async def configure() -> None:
        options.change(files, wanted)

    def is_configured() -> bool:
        return all(options.read(files).get(name) == value for name, value in wanted.items())

    installed = [] if encryption == OFF else [install_wireguard()]
    return [*installed, Step("configure the agent", is_configured, configure), start_agent()]


def start_agent() -> Step:
    """Return the step that starts the agent, and the timer that renews this host's certificate."""

    async def start() -> None:
        services.enable(services.RENEWAL)
        services.enable_anew(services.AGENT)

    return Step("start the agent", lambda: False, start)


def as_manager() -> Step:
    async def start() -> None:
        services.enable(services.MANAGER)

    return Step(
        "start the service that admits joining hosts", lambda: services.is_active(services.MANAGER), start
    )


def manager_addresses(files: Files, own: Addresses) -> list[str]:
    """Return its addresses first, then the likely sources of connections to present and future managers."""
    devices = filter(None, map(device_with_address, own.advertised))
    beside = [
        str(ip_interface(address).ip) for device in devices for address in sorted(links.addresses(device))
    ]
    likely = [
        address
        for address in (*_source_addresses(ANY_HOST), *beside)
        if any(_can_be_source(address, at) for at in own.advertised)
    ]
    return list(
        dict.fromkeys(
            [*own.advertised, LOOPBACK, *_source_addresses(joining.manager_addresses(files)), *likely]
        )
    )


def _source_addresses(managers: Iterable[str]) -> list[str]:
    """Return this host's addresses in connections to these managers."""
    return [source for manager in managers if (source := source_towards(manager)) and "%" not in source]


def _can_be_source(source: str, address: str) -> bool:
    """Whether `source` can be the source address of a connection to an address like `address`."""
    source_ip = ip_address(source.partition("%")[0])
    return source_ip.version == ip_address(address).version and not (
        source_ip.is_loopback or source_ip.is_link_local
    )
