"""Sites, devices and suggested rules work while hosts have different versions, and no restriction is lost."""

import signal
from contextlib import contextmanager

import pytest
from tests.earlier import unpack
from tests.lab.conftest import lab_name
from tests.lab.devices.laptop import Laptop, plait
from tests.lab.https.stage import Stage
from tests.lab.upgrade.test_rolling import PATIENCE_S, RELEASED, THIS
from tests.support.daemons.pebble import Pebble

from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def lab():
    with Lab.up(lab_name(), hosts=2, store="etcd", provider=True, encryption=True) as lab:
        yield lab


@pytest.fixture
def ca(lab):
    with Pebble(lab).running() as ca:
        yield ca


@contextmanager
def programs_of(version):
    with pytest.MonkeyPatch.context() as patched:
        patched.setenv("PYTHONPATH", str(version))
        yield


def start_agent(lab, name, version):
    with programs_of(version):
        lab.host(name).start_agent(docker=True, reach="watch,gossip", lease_ttl_s=60, dns_upstreams=FAR_V4)


@pytest.mark.parametrize("commit", RELEASED)
def test_sites_and_devices_work_through_an_upgrade_and_back(lab, ca, tmp_path, commit):
    released = unpack(commit, tmp_path)
    for name in lab.hosts:
        start_agent(lab, name, released)
    lab.wait_ready(*lab.hosts, timeout_s=PATIENCE_S)
    with programs_of(released):
        plait(lab, "host-uplink enable")
        stage = Stage(lab, ca)
        site, web = stage.name(), stage.network(hosts=("h1", "h2"))
        stage.run(web, "app", f"plait.http={site}")
        ana = Laptop(lab).up(plait(lab, f"device add ana --network {web} --host h1").stdout)

    def check_service():
        for proxy in (stage.h1, stage.h2):
            stage.browser.soon(site, proxy)
        wait_until(lambda: ana.run("curl -sm 2 http://app || true"), "ana is served", timeout_s=PATIENCE_S)

    def switch(name, version):
        lab.host(name).kill_agent(signal.SIGTERM)
        start_agent(lab, name, version)
        lab.wait_ready(name, timeout_s=PATIENCE_S)
        check_service()

    def statuses(name):
        return [stage.browser.request(name, proxy).status for proxy in (stage.h1, stage.h2)]

    check_service()
    switch("h1", THIS)
    assert ca.issued() == 2
    for version in (THIS, released):
        with programs_of(version):
            plait(lab, f"status --wait {PATIENCE_S}")
            plait(lab, "why ana app --port 80")
            assert site in plait(lab, "http list").stdout
    private = stage.name()
    for host in lab.hosts:
        stage.run(web, f"private-{host}", f"plait.http={private}", "plait.http.allow=192.0.2.1", host=host)
    for host, version in (("h2", THIS), ("h1", released), ("h2", released)):
        wait_until(lambda: statuses(private) == [403, 403], f"{private} is restricted", timeout_s=90)
        switch(host, version)
        assert 200 not in statuses(private)
