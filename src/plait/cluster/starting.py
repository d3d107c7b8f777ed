"""The steps that founding, joining and promoting share."""

import time
from collections.abc import Mapping, Sequence
from typing import Any

from plait.cluster import certificates, docker, etcd, options, services
from plait.cluster.files import Files
from plait.cluster.services import MachineError
from plait.cluster.steps import Step

OFF, MIGRATE, WIREGUARD = "off", "migrate", "wireguard"
"""The values of the agent's option `encryption`."""
REACH = ("watch", "gossip")
"""The members' reach planes: by gossip, endpoints come and go while all managers are away."""


def before_etcd(files: Files) -> list[Step]:
    """A manager's first steps. The check comes first, so that a refusal leaves nothing behind."""

    async def check() -> None:
        if lack := etcd.lack_of_room():
            raise MachineError(f"{lack}: make room")

    room = Step("check that etcd has room", files.etcd_settings.exists, check)
    return [room, _install("etcd", {"etcd-server": "etcd"})]


def install_wireguard() -> Step:
    packages = {"wireguard-tools": "wg", "nftables": "nft"}
    if not services.has_module("wireguard"):
        packages["wireguard-go"] = "wireguard-go"
    return _install("WireGuard", packages)


def _install(what: str, packages: Mapping[str, str]) -> Step:
    async def install() -> None:
        services.install(packages)

    return Step(f"install {what}", lambda: not services.missing(packages), install)


def has_keys(files: Files) -> bool:
    """Whether this host has all that a manager needs besides what each member has."""
    own = (files.authority, files.administrator, files.server)
    return all(each.certificate.exists() and each.key.exists() for each in own)


def issue_for_manager(files: Files, host: str, address: str, *, server_key: bytes | None = None) -> None:
    """Sign a manager's certificates by the authority's key, which it has. `server_key` None: a new one."""
    authority, now = files.authority.read(), time.time()
    files.administrator.write(certificates.issue(authority, certificates.ADMINISTRATOR, now=now))
    name, at = certificates.MANAGER + host, [address, "127.0.0.1"]
    files.server.write(certificates.issue(authority, name, now=now, addresses=at, key=server_key))


def has_etcd(files: Files) -> bool:
    return files.etcd_settings.exists() and services.is_active(services.ETCD)


async def start_etcd(files: Files, settings: str) -> None:
    """Start etcd, and wait until it answers. If it does not, remove its settings again."""
    try:
        etcd.start(files, settings)
        async with etcd.administration(files, etcd.LOCAL) as admin:
            await etcd.until_ready(admin)
    except BaseException:
        files.etcd_settings.unlink(missing_ok=True)
        raise


def as_member(
    files: Files, host: str, managers: Sequence[str], encryption: str, address: str | None = None
) -> list[Step]:
    """The agent with the cluster's options; `address` None: the underlay's follows from the route there."""
    wanted: dict[str, Any] = {
        "host": host,
        "store": options.store_url(files, managers),
        "encryption": encryption,
        "reach": list(REACH),
        **({} if address is None else {"underlay_address": address}),
    }
    if docker.is_installed():
        wanted["docker"] = True

    async def configure() -> None:
        options.change(files, wanted)

    def is_configured() -> bool:
        return options.read(files).items() >= wanted.items()

    installed = [] if encryption == OFF else [install_wireguard()]
    return [*installed, Step("configure the agent", is_configured, configure), start_agent()]


def start_agent() -> Step:
    """The agent, and the timer that renews this host's certificate."""

    async def start() -> None:
        services.enable(services.RENEWAL)
        services.enable(services.AGENT)
        services.restart(services.AGENT)

    return Step("start the agent", lambda: False, start)


def as_manager() -> Step:
    async def start() -> None:
        services.enable(services.MANAGER)

    return Step("answer hosts that join", lambda: services.is_active(services.MANAGER), start)
