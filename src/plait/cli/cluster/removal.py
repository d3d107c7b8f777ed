"""The removal of the devices, keys and rules that the agent has created. The agent must be stopped."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

import click

from plait.agent.host_uplink import machine
from plait.agent.options.config import Config
from plait.cli.cluster import firewall
from plait.cluster.recovery.standby import Copies
from plait.cluster.services import MachineError
from plait.features import REMOVAL, Hook
from plait.features.dns.launcher import socket_of
from plait.features.encryption.kernel import mesh_path
from plait.features.encryption.kernel.mesh_guards import remove_switch_route
from plait.features.fastpath.bpf import veth
from plait.features.fastpath.release import release_devices
from plait.frontends.host_networks import interface_of, qualified
from plait.model.underlay.mesh import Encryption
from plait.net.devices import links, namespaces
from plait.net.devices.host_services import digest_of, place_of
from plait.net.devices.namespaces import NamespaceUnusable, output, run
from plait.net.host_uplink import link
from plait.net.netfilter import host_networks_guard, nftables
from plait.net.ovs.appctl import AppctlError
from plait.net.ovs.vswitch import saved_flows
from plait.net.ovs.vswitch.index import OWNED

FEATURE_REMOVAL: Hook[Callable[[Config], None]] = Hook(REMOVAL)


def leave_mesh(config: Config) -> None:
    """Remove the mesh's keys and devices, the host uplink, the namespaces, and firewall rules.

    Features remove theirs, too. The names follow from the host's name, which a member loses with the
    cluster's options. Raises ClickException.
    """
    firewall.close(config)
    # The next cluster must not find this one's keys and peers.
    for file in (*config.state_dir.glob("mesh*"), *config.state_dir.glob("gossip-*")):
        file.unlink()
    agent = {"ovsdb": config.ovsdb, "bridge": config.bridge, "host": config.host}
    try:
        # A restart of the switch must not bring this cluster's flows back.
        saved_flows.file_of(config.socket, config.bridge).unlink(missing_ok=True)
        if link.belongs_to(machine.owner_of(config)):
            run(*_vsctl(config), "--if-exists", "del-port", link.TO_SWITCH, may_fail=True)
        machine.machine_of(config).leave()
        for remove in FEATURE_REMOVAL:
            remove(config)
        # The resolver outlives its agent, but not its socket.
        socket_of(config).unlink(missing_ok=True)
        namespaces.remove(place_of(**agent).namespace)
        if config.encryption is not Encryption.OFF:
            asyncio.run(remove_switch_route(config.ovs_rundir))
            mesh_path.remove(digest_of(**agent), config.mesh)
            run(*_vsctl(config), "--if-exists", "del-br", mesh_path.BRIDGE)
    except (NamespaceUnusable, AppctlError, MachineError, OSError) as error:
        raise click.ClickException(
            f"this host has left, but its mesh devices could not be removed: {error}"
        ) from None


def forget_cluster(config: Config) -> None:
    """Remove the state cache of a host without endpoints, so that it follows the next cluster at once.

    With endpoints, it waits there for `plait store accept`, because a backup may bring their networks back.
    """
    with suppress(NamespaceUnusable, OSError):  # If in doubt, it waits.
        if not _find(config, "Interface", 'external_ids:iface-id!=""'):
            Copies(config.state_dir).set_aside()
            for name in ("replica", "outage", "view"):
                (config.state_dir / name).unlink(missing_ok=True)


def clear_switch(config: Config) -> None:
    """Remove the bridges and devices that Plait has created, and its other ports. Raises ClickException."""
    try:
        veth.remove_cutter(config.ovs_rundir)
        devices = set(_find(config, "Interface", 'type=""'))
        ends = list(filter(veth.is_end, _owned(config, "Interface")))
        for table, command in (("Bridge", "del-br"), ("Interface", "del-port")):
            for name in _owned(config, table):
                run(*_vsctl(config), "--if-exists", command, name)
        for device in (*ends, *(interface_of(qualified(each)) for each in config.host_networks)):
            links.remove(device)
        if config.host_networks:
            nftables.Table(host_networks_guard.TABLE).remove()
        release_devices(devices)
    except (NamespaceUnusable, OSError) as error:
        raise click.ClickException(
            f"Open vSwitch keeps Plait's bridge ({error}): run 'ovs-vsctl del-br {config.bridge}'"
        ) from None


def _owned(config: Config, table: str) -> list[str]:
    """Return the names of Plait's rows in a table of the switch. Raises NamespaceUnusable."""
    key, value = OWNED
    return _find(config, table, f"external_ids:{key}={value}")


def _find(config: Config, table: str, condition: str) -> list[str]:
    find = (*_vsctl(config), "--bare", "--columns=name", "find", table, condition)
    return output(*find).split()


def _vsctl(config: Config) -> tuple[str, ...]:
    return "ovs-vsctl", f"--db={config.ovsdb}", "--timeout=10"
