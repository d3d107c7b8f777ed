"""A stopped container of podman or CNI keeps its service while its removal is unknown."""

import asyncio
import sqlite3
from contextlib import closing

import pytest
from msgspec.structs import replace
from tests.histories.test_containers import Disk, cluster
from tests.histories.test_stores import rush

from plait.frontends.engines import label_needs, labels
from plait.frontends.engines.containers import Container, ContainerEndpoint, Member, read_member
from plait.frontends.podman import container_config as podman
from plait.intent import PortSpec

pytestmark = pytest.mark.ci


async def run_and_stop(host, podman_id=""):
    port = await host.own.create("default", PortSpec(network="web", host=host.name, device="p0000-000000001"))
    options = replace(labels.read({"plait.service": "shop:80"}), podman_id=podman_id)
    endpoint = ContainerEndpoint(port=port.id, project="default", network=port.network, options=options)
    await host.reconciler.put(Container(id="c", members=(Member(name="c"),), endpoints=(endpoint,)))
    await asyncio.sleep(3)
    host.sweep()
    await asyncio.sleep(1)
    await host.halt()
    host.boot()


async def services(intent) -> list[str]:
    await asyncio.sleep(60)
    return [service.name for service in await intent.services.list()]


def test_podman_s_database_decides(tmp_path, monkeypatch):
    def execute(statement):
        with closing(sqlite3.connect(tmp_path / "db.sql")) as database:
            database.executescript(statement)

    async def at_once(work):
        return work()

    async def play():
        async with cluster() as (intent, host, _):
            await run_and_stop(host, "abc")
            assert await services(intent) == ["shop"], "there is no database"
            execute("CREATE TABLE Other (ID)")
            assert await services(intent) == ["shop"], "it can't be read"
            execute(
                "CREATE TABLE ContainerConfig (ID, JSON); INSERT INTO ContainerConfig VALUES ('abc', '{}')"
            )
            assert await services(intent) == ["shop"]
            await host.halt()
            host.disk = Disk()
            host.boot()
            await host.own.use_network("default", "web")
            host.reconciler.needs.begin()
            assert await services(intent) == ["shop"], "the host has lost its disk"
            execute("DELETE FROM ContainerConfig")
            assert await services(intent) == []
            assert host.own.records.notes("labels of stopped", list) == {}

    monkeypatch.setattr(podman, "storage_folders", lambda option: (tmp_path,))
    monkeypatch.setattr(label_needs, "to_its_end", at_once)
    rush(play())


def test_a_service_ends_after_a_port_that_has_outlasted_its_container():
    async def play():
        async with cluster() as (intent, host, _):
            port = await host.own.create(
                "default", PortSpec(network="web", host=host.name, device="p0000-000000001")
            )
            endpoint = ContainerEndpoint(
                port=port.id, project="default", network=port.network, engine_network="n"
            )
            member = read_member("c", {"plait.service": "shop:80"}, {})
            await host.reconciler.put(Container(id="c", members=(member,), endpoints=(endpoint,)))
            await asyncio.sleep(3)
            host.reconciler.forget("c")
            assert await services(intent) == ["shop"]
            host.sweep()
            assert await services(intent) == []

    rush(play())


def test_a_container_of_cni_counts_until_an_operator_deletes_its_service():
    async def play():
        async with cluster() as (intent, host, _):
            await run_and_stop(host)
            assert await services(intent) == ["shop"]
            await intent.services.delete("shop")
            assert await services(intent) == []
            assert host.own.records.notes("labels of stopped", list) == {}

    rush(play())
