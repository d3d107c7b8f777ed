"""The API servers and the node's files of the controller's pod."""

import time

import msgspec
import pytest

from plait.cluster import certificates, options
from plait.cluster.files import Files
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
