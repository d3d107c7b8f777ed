"""The doctor on the manager and a member of a cluster: its certificates, and etcd with TLS and roles."""

import time

import pytest
from tests.cluster.conftest import Cluster

from plait.agent.options.config import load
from plait.cluster.etcd import etcd
from plait.cluster.files import Files
from plait.cluster.pki import certificates
from plait.doctor.examination import Report, examine, repair

pytestmark = pytest.mark.slow


async def examined(files: Files, by=examine) -> Report:
    places = {name: str(files.folder / name) for name in ("state_dir", "socket", "ovs_rundir")}
    config = load({**places, "underlay_address": "192.0.2.1"}, file=files.options, environment={})
    return await by(config, ("certificates", "store", "records"))


async def test_a_cluster_is_well_until_its_keys_are_open_or_of_another_authority(cluster: Cluster) -> None:
    member = await cluster.member("h2")
    for files in (cluster.files, member):
        report = await examined(files)
        assert report["well"], report

    member.host.key.chmod(0o644)
    report = await examined(member, repair)
    assert (report["well"], len(report["fixed"]), member.host.key.stat().st_mode & 0o777) == (True, 1, 0o640)

    now = time.time()
    cluster.files.administrator.write(certificates.issue(certificates.new_authority(now), "root", now=now))
    (finding,) = (await examined(cluster.files))["findings"]
    assert finding["problem"].endswith("has signed " + str(cluster.files.administrator.certificate))


async def test_a_removed_host_is_told_how_to_join_again(cluster: Cluster) -> None:
    member = await cluster.member("h2")
    await cluster.stop()
    async with etcd.administration(cluster.files) as admin:
        await admin.delete_user(member.user("h2"))
    (finding,) = (await examined(member))["findings"]
    assert finding["problem"] == "this host was removed from the cluster"
