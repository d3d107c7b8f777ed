"""A port whose security groups differ from the labels of its containers is a problem."""

import asyncio

import pytest
from msgspec.structs import replace
from tests.histories.test_containers import cluster, in_cluster
from tests.podman_database import write_database

from plait.frontends.engines.containers import read_member
from plait.frontends.engines.labels import ContainerSettings
from plait.frontends.podman import container_config as podman

pytestmark = pytest.mark.ci

JAILED = {"plait.groups": "jail"}


def reported(host) -> list[tuple[str, str]]:
    return [(problem.code, problem.subject) for problem in host.engine.faults.reported]


@in_cluster()
async def test_a_task_that_keeps_a_group_without_its_label_is_reported(intent, h1, h2):
    port = await h1.start("task", JAILED)
    for labels, expected in ((JAILED, []), ({}, [("swarm-group-kept", "web")])):
        task = replace(read_member("task", {}, labels), swarm_service=ContainerSettings(service="web"))
        await h1.reconciler.put(replace(h1.reconciler.record("task"), members=(task,), workload="web"))
        await asyncio.sleep(2)
        assert reported(h1) == expected
    await intent.ports.set(port.id, groups=())
    await asyncio.sleep(2)
    assert reported(h1) == []


async def test_a_label_inside_a_pod_is_reported_unless_the_pod_has_it(tmp_path, monkeypatch):
    monkeypatch.setattr(podman, "storage_folders", lambda option: [tmp_path])
    guests = {"same": JAILED, "none": {}, "other": {"plait.groups": "db"}, "typo": {"plait.grups": "jail"}}
    write_database(tmp_path, {id: {"name": id, "netNsCtr": "infra", "labels": guests[id]} for id in guests})
    async with cluster() as (intent, h1, _):
        await intent.groups.create("db")
        await h1.start("pod", JAILED)
        pod = h1.reconciler.record("pod")
        endpoint = replace(pod.endpoints[0], options=ContainerSettings(podman_id="infra"))
        await h1.reconciler._report_guests(replace(pod, endpoints=(endpoint,)))
        assert reported(h1) == [("container-label-ignored", name) for name in ("other", "typo")]
        h1.reconciler.forget("pod")
        assert reported(h1) == []
