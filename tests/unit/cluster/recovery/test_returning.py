"""With a token, a member moves only within its cluster, loses nothing unreported, and can repeat the move."""

import dataclasses
import time
from base64 import b64encode
from ipaddress import IPv4Network

import pytest
from tests.unit.cluster.recovery.scene import (
    CA,
    FIRST_TERM,
    NEW_CA,
    RECOVERED,
    Machine,
    Manager,
    PowerCut,
    store_of,
)

from plait.cluster import services
from plait.cluster.admission.join_protocol import NoAnswer, NotAdmitted
from plait.cluster.pki import certificates
from plait.cluster.recovery import returning
from plait.cluster.recovery.history import fork_records, forks_after
from plait.intent import Intent, Taken
from plait.intent.cluster.docker import docker_networks, write_docker
from plait.intent.cluster.mesh import join_mesh
from plait.model.engines.docker import DockerNetwork
from plait.model.underlay.mesh import MeshHost
from plait.store import keys
from plait.store.api import Put, StoreUnavailable
from plait.store.memory import MemoryStore


async def join(machine: Machine, manager: Manager, command=returning.return_to, **flags) -> list[str]:
    """Return the command's output."""
    lines = []
    await command(machine.files, manager.token, machine.copies, lines.append, **{"is_forced": False} | flags)
    return lines


async def recovered(machine: Machine, host: str, **properties) -> Manager:
    """Return a manager that has recovered from the present state."""
    store, copy = await store_of(RECOVERED), machine.copies.read_current()
    records = {**copy.records, **dict(fork_records(forks_after(copy, term=1, lost={}, now=time.time())))}
    await store.commit([], [Put(*record) for record in records.items()])
    return Manager(host, RECOVERED, store, **properties)


async def test_a_member_joins_no_other_cluster_even_by_force(machine):
    await machine.become("h3")
    machine.sees(foreign := Manager("m1", authority=NEW_CA))
    with pytest.raises(NotAdmitted, match="another cluster"):
        await join(machine, foreign, is_forced=True)
    assert "another cluster" in (await join(machine, foreign, returning.preview))[0]


async def test_a_member_returns_to_a_lower_term_only_by_force(machine):
    await machine.become("h3", RECOVERED)
    machine.sees(former := Manager("m1", store=await store_of(FIRST_TERM)))
    with pytest.raises(NotAdmitted, match="--force"):
        await join(machine, former)
    assert machine.follows == (RECOVERED, ["m1", "m2"])
    await join(machine, former, is_forced=True)
    assert machine.follows == (FIRST_TERM, ["m1"])


async def test_a_member_trusts_the_ca_of_a_confined_host_only_with_consent(machine):
    await machine.become("h3")
    machine.sees(confined := await recovered(machine, "h4", authority=NEW_CA))
    with pytest.raises(NotAdmitted, match="--trust h4"):
        await join(machine, confined)
    assert "--trust h4" in (await join(machine, confined, returning.preview))[0]
    assert machine.files.authorities.read_bytes() == CA.certificate
    await join(machine, confined, trusts="h4")
    assert machine.files.authorities.read_bytes() == NEW_CA.certificate


async def test_a_silent_manager_is_an_error_unless_the_host_has_its_ca(machine):
    await machine.become("h3")
    assert await join(machine, Manager("m1")) == []
    with pytest.raises(NoAnswer):
        await join(machine, Manager("m1", authority=NEW_CA))


@pytest.mark.parametrize("copy", ["outdated", "missing", "newer than etcd", "of an emptied etcd"])
async def test_a_manager_reports_its_last_changes_and_keeps_its_data(machine, copy):
    store = await machine.become("m1")
    other = await recovered(machine, "m2")
    await Intent(store).groups.create("late")
    if copy == "missing":
        machine.copies.current.unlink()
    elif copy != "outdated":
        await machine.copy(store)
        store = await store_of(FIRST_TERM) if copy == "newer than etcd" else MemoryStore()
    machine.sees(Manager("m1", store=store), other)
    assert "would lose: group late was created" in (await join(machine, other, returning.preview))[0]
    assert machine.files.is_manager
    assert "lost: group late was created" in await join(machine, other)
    assert (await other.store.snapshot(keys.LOSSES)).items
    assert (machine.files.is_manager, machine.data_set_aside) == (False, ["former"])


@pytest.mark.parametrize(
    ("other", "stays"),
    [
        (Manager("m2"), True),
        (Manager("m2", RECOVERED, other_voters=("m1",)), True),
        (Manager("m2", knows_certificates=False, other_voters=("m1",)), True),
        (Manager("m2", knows_certificates=False), False),
    ],
)
async def test_a_manager_keeps_its_etcd_within_its_store_unless_it_was_removed(machine, other, stays):
    await machine.become("m1")
    machine.sees(dataclasses.replace(other))
    await join(machine, other)
    assert machine.files.is_manager == stays
    assert certificates.common_name(machine.files.host.certificate.read_bytes()) == "host:m1"


async def test_a_return_that_is_interrupted_before_etcd_stops_is_repeated(machine):
    await machine.become("m1")
    machine.sees(other := await recovered(machine, "m2"))

    def cut_power(command):
        if services.ETCD in command:
            machine.on_command = lambda command: None
            raise PowerCut

    machine.on_command = cut_power
    with pytest.raises(PowerCut):
        await join(machine, other)
    await join(machine, other)
    assert (machine.follows, machine.files.is_manager) == ((RECOVERED, ["m2"]), False)


async def test_a_repeated_return_records_the_docker_networks_that_the_first_could_not(machine):
    former = await machine.become("h3")
    network = await Intent(former).networks.create("web")
    await machine.copy(former)
    machine.sees(manager := await recovered(machine, "m1", knows_certificates=False))
    await write_docker(former, docker := DockerNetwork(host="h3", id="d" * 64, network=network.id))
    await machine.copy(former)
    store, manager.store = manager.store, StoreUnavailable("the firewall drops etcd's port")
    with pytest.raises(StoreUnavailable):
        await join(machine, manager)
    manager.store = store
    await join(machine, manager)
    assert await docker_networks(store, "h3") == [docker]


async def test_a_return_leaves_a_docker_network_alone_that_the_store_has(machine):
    store = await machine.become("h3")
    network = await Intent(store).networks.create("web")
    await write_docker(store, docker := DockerNetwork(host="h3", id="d" * 64, network=network.id))
    await machine.copy(store)
    machine.sees(manager := Manager("m1", store=store))
    assert await join(machine, manager) == []
    assert await docker_networks(store, "h3") == [docker]


async def test_a_preview_without_a_copy_does_not_claim_that_nothing_is_lost(machine):
    await machine.become("h3")
    machine.sees(manager := await recovered(machine, "m1"))
    assert await join(machine, manager, returning.preview) == ["would lose no policy"]
    machine.copies.current.unlink()
    assert "has no standby copy" in (await join(machine, manager, returning.preview))[0]


async def test_only_a_valid_token_replaces_the_mesh_key_of_a_former_machine(machine):
    store, network = await machine.become("h3"), IPv4Network("10.9.0.0/24")
    machine.sees(manager := Manager("m1", store=store))
    former, own = (
        MeshHost(
            name="h3",
            address="10.9.0.1",
            public_key=b64encode(32 * key).decode(),
            endpoints=("192.0.2.3:7953",),
        )
        for key in (b"a", b"b")
    )
    await join_mesh(store, former, network)
    await store.commit([], [Put(keys.health("h3"), b"{}")])
    with pytest.raises(NotAdmitted):
        await returning.repair_identity(
            machine.files, dataclasses.replace(manager.token, secret="old"), own, network, print
        )
    with pytest.raises(Taken, match="plait cluster join TOKEN"):
        await join_mesh(store, own, network)
    await returning.repair_identity(machine.files, manager.token, own, network, print)
    assert await join_mesh(store, own, network) == own
