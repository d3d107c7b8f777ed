"""Other programs of this host that Plait has changed: whether the change is in force."""

from asyncio import to_thread
from contextlib import suppress
from pathlib import Path

from plait.cluster import docker
from plait.cluster.files import of_store
from plait.cluster.services import MachineError
from plait.doctor import faults
from plait.doctor.facts import Facts, Finding, Results
from plait.model.networks.host_address import LINK_LOCAL_V4
from plait.net.devices import links
from plait.net.docker import dockerd
from plait.net.firewall import closures, listing
from plait.net.host_uplink.docker_dns import has_resolver, record_file
from plait.net.host_uplink.firewalls import egress_probes
from plait.net.host_uplink.link import DEVICE


async def forwarding(facts: Facts) -> Results:
    """No firewall refuses all connections that leave by the host uplink."""
    if not links.exists(DEVICE):
        yield "no host uplink"
        return
    yield f"from {DEVICE}"
    for fault in closures.of_egress(await to_thread(listing.read), egress_probes()):
        if fault.kind.check:  # The check `status` has the others.
            yield Finding(fault)


async def docker_dns(facts: Facts) -> Results:
    """The queries of Docker's containers reach Plait's resolver, or else their former servers."""
    if facts.is_agentless:
        yield str(docker.FILE)
        if has_resolver(docker.FILE) and (harm := await to_thread(docker.harm_of_set_up, docker.FILE)):
            yield Finding(faults.DOCKER_SERVER_LOST(reason=harm, undo=docker.UNDO_SET_UP))
        return
    config = facts.config
    is_used = config.docker and of_store(config.store) is not None
    is_used = is_used and any(each.port_id for each in facts.need_database().on_bridge(config.bridge))
    if not is_used or (daemon := await to_thread(dockerd.running)) is None:
        yield "not in use"
        return
    if not await to_thread(docker.needs_setup):
        yield "Plait answers first"
        return
    file = Path(next(iter(daemon.values("--config-file")), docker.FILE))
    yield str(file)
    if docker.keeps_resolver():
        return
    found = None
    with suppress(MachineError, FileNotFoundError):  # Without a readable file, there is no evidence.
        if LINK_LOCAL_V4 not in (*daemon.values("--dns"), *docker.Configuration(file).servers()):
            remedy = f"plait docker setup{'' if file == docker.FILE else f' --file {file}'}"
            fault = faults.DOCKER_LACKS_RESOLVER(
                file=file, docker_setup=docker.NO_SNAP if daemon.is_snap else remedy
            )
            found = Finding(fault)
        elif daemon.started_at < record_file(file).stat().st_mtime:
            found = Finding(faults.DOCKER_NOT_RESTARTED())
    # The containers of a moved Compose project name the resolver themselves.
    if found is not None and await docker.needs_resolver(config.docker_engine):
        yield found
