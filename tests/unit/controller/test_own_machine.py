"""The frontends of a host use the files and devices of their machine only if that is the host."""

import pytest
from tests.unit.frontends.sites import site_of

from plait.agent.frontend import Site
from plait.agent.options.config import Config
from plait.docker.containers import roster
from plait.frontends.attachments import Attachments
from plait.model.entities import Port
from plait.net.devices import links
from plait.store.memory import MemoryStore


@pytest.fixture(params=[True, False], ids=["agent", "controller"])
def site(request, tmp_path) -> Site:
    return site_of(Config(host="h1", state_dir=tmp_path), MemoryStore(), has_agent=request.param)


async def test_only_an_agent_reads_dockers_files(site: Site, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(roster, "sandbox_owner", lambda root, namespace: "local")
    containers = roster.Roster(site, Attachments(site).containers)
    containers.note_root(str(tmp_path))
    assert containers.owner_of("/run/docker/netns/1") == ("local" if site.has_agent else "")


async def test_only_an_agent_creates_a_missing_tap(site: Site, monkeypatch) -> None:
    created = []
    monkeypatch.setattr(links, "exists", lambda device: False)
    monkeypatch.setattr(links, "make_tap", lambda device, **_: created.append(device))
    port = Port(id="p", name="vm", network="n", mac="02:00:00:00:00:01", device="tap-vm", tap_owner=0)
    assert Attachments(site)._restore_tap(port), "the port stays"
    assert created == (["tap-vm"] if site.has_agent else [])
