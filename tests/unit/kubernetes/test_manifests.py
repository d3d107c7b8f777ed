"""The API servers and the node's files of the controller's pod."""

import socket
import time

import msgspec
import pytest

from plait.cluster import options
from plait.cluster.files import Files
from plait.cluster.pki import certificates
from plait.runtime.tasks import closed_after
from plait_kubernetes.api import SERVERS, Api, ApiFailed
from plait_kubernetes.credentials import outdated
from plait_kubernetes.manifests import api_servers, store_mounts
from plait_kubernetes.objects import EndpointSlice


@pytest.fixture
def manager(tmp_path):
    files, authority = Files(tmp_path), certificates.new_authority(time.time())
    files.authority.write(authority)
    for pair in (files.host, files.administrator):
        pair.write(certificates.issue(authority, pair.key.stem, now=time.time()))
    options.change(files, {"store": options.store_url(files, ["192.0.2.1:7953"])})
    return files


def endpoints(service, *addresses):
    metadata = {"name": service, "labels": {"kubernetes.io/service-name": service}}
    listed = [{"addresses": [each]} for each in addresses]
    return msgspec.convert(
        {"metadata": metadata, "ports": [{"port": 6443}], "endpoints": listed}, EndpointSlice
    )


def test_the_api_servers_endpoints_come_before_the_kubeconfigs_server():
    slices = endpoints("web", "10.0.0.2"), endpoints("kubernetes", "192.0.2.1", "2001:db8::2")
    assert api_servers("https://127.0.0.1:6443", slices) == [
        "https://192.0.2.1:6443",
        "https://[2001:db8::2]:6443",
        "https://127.0.0.1:6443",
    ]


def test_a_pod_on_a_manager_gets_only_the_hosts_own_key(manager):
    mounted = [each.path for each in store_mounts(options.read(manager)["store"])]
    assert [each for each in mounted if b"PRIVATE KEY" in each.read_bytes()] == [manager.host.key]


def test_a_certificate_is_outdated_when_it_expires(manager):
    end = certificates.expires_at(manager.host.certificate.read_bytes())
    assert [list(outdated(manager, now)) for now in (end - 1, end)] == [[], [manager.host.certificate]]


def test_a_file_is_outdated_when_the_node_has_replaced_it(manager):
    with manager.options.open() as kept:
        options.change(manager, {"store": options.store_url(manager, ["192.0.2.2:7953"])})
        assert list(outdated(manager, time.time())) == []
        # A descriptor keeps its file as a mount does, and needs no root.
        manager.options.unlink()
        manager.options.symlink_to(f"/proc/self/fd/{kept.fileno()}")
        assert list(outdated(manager, time.time())) == [manager.options]


async def test_a_client_tries_each_api_server_in_turn(tmp_path, monkeypatch):
    with socket.socket() as one, socket.socket() as two:
        for closed in (one, two):
            closed.bind(("127.0.0.1", 0))
        servers = [f"http://127.0.0.1:{each.getsockname()[1]}" for each in (one, two)]
        monkeypatch.setenv(SERVERS, " ".join(servers))
        (tmp_path / "config").write_text(
            f"clusters: [{{name: a, cluster: {{server: '{servers[0]}'}}}}]\n"
            "contexts: [{name: a, context: {cluster: a, user: a}}]\ncurrent-context: a\n"
            "users: [{name: a, user: {token: a}}]\n"
        )
        async with closed_after(Api(tmp_path / "config")) as api:
            for server in servers * 2:
                with pytest.raises(ApiFailed, match=server):
                    await api.probe()
