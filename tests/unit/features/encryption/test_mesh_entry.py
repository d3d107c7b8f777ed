"""The mesh offers its device to the fast path only while routes and rules have nothing to add."""

import asyncio
from ipaddress import IPv4Network
from types import SimpleNamespace

import pytest

from plait.agent.part import CachePart, MeshEntry, Parts
from plait.features.encryption.kernel import mesh_detour
from plait.features.encryption.kernel.mesh_path import MeshPath
from plait.features.encryption.mesh import Mesh
from plait.features.encryption.questions import Questions
from plait.features.encryption.rotation import Detours
from plait.model.cluster.grants import Confinement
from plait.model.view.records import Change
from plait.model.view.view import View
from plait.net.devices import wireguard

PATH = MeshPath("abcd", "10.9.0.1", IPv4Network("10.9.0.0/24"), is_userspace=False)
ENTRY = MeshEntry("wg-abcd", PATH.address, PATH.network)


class Cache(CachePart):
    mesh = None

    def use_mesh(self, mesh: MeshEntry | None) -> None:
        self.mesh = mesh


@pytest.fixture
def cache() -> Cache:
    return Cache()


@pytest.fixture
def mesh(cache: Cache, monkeypatch) -> Mesh:
    monkeypatch.setattr(mesh_detour, "is_open", lambda path: False)
    mesh = Mesh.__new__(Mesh)
    mesh._engine, mesh._driver = SimpleNamespace(view=View("h1")), SimpleNamespace(parts=Parts(cache))
    mesh._path, mesh._offered, mesh.kind = PATH, None, wireguard.KERNEL
    mesh._is_guarded = True
    mesh.detours = Detours(Questions(), asyncio.Lock(), mesh._offer_entry)
    return mesh


async def take_round(mesh: Mesh, *, is_wanted: bool = False) -> None:
    installed = SimpleNamespace(here=None, members={}, path=PATH, port=1, mtu_bytes=1420)
    await mesh.detours.take_round(installed, set(), is_wanted=is_wanted)


async def test_nothing_is_offered_until_the_detour_is_known_to_be_closed(mesh: Mesh, cache: Cache) -> None:
    mesh._offer_entry()
    assert cache.mesh is None
    await take_round(mesh)
    assert cache.mesh == ENTRY


async def test_the_device_is_withdrawn_before_the_detour_opens(mesh: Mesh, cache: Cache, monkeypatch) -> None:
    def fail(*path, **options) -> None:
        raise OSError(repr(cache.mesh))

    await take_round(mesh)
    monkeypatch.setattr(mesh_detour, "ensure_open", fail)
    with pytest.raises(OSError, match="None"):
        await take_round(mesh, is_wanted=True)


async def test_the_device_is_withdrawn_while_a_host_is_confined(mesh: Mesh, cache: Cache) -> None:
    await take_round(mesh)
    for record, offered in ((Confinement(host="h2"), None), (None, ENTRY)):
        mesh._engine.view.apply([Change(Confinement, "h2", record)])
        mesh._offer_entry()
        assert cache.mesh == offered


async def test_wireguard_in_userspace_is_not_offered(mesh: Mesh, cache: Cache) -> None:
    mesh.kind = wireguard.USERSPACE
    await take_round(mesh)
    assert cache.mesh is None


async def test_the_device_is_withdrawn_when_its_guards_can_t_be_written(mesh: Mesh, cache: Cache) -> None:
    def fail() -> None:
        raise OSError("refused")

    await take_round(mesh)
    mesh._guards, mesh._filtered_at = SimpleNamespace(ensure_route=fail), float("-inf")
    with pytest.raises(OSError, match="refused"):
        await mesh._guard()
    assert cache.mesh is None
