"""The collection reads a host's certificates without Plait's code."""

import time

from tests.support.certificates import ending_authority
from tests.unit.ansible.collection import certificates as collection

from plait.cluster.pki import certificates


def test_a_renewed_ca_is_the_same_authority_as_its_original() -> None:
    first, other = (ending_authority(time.time()) for _ in range(2))
    renewed = certificates.without_end(first)
    assert renewed.certificate != first.certificate
    digests = collection.authorities(b"".join(ca.certificate for ca in (first, renewed, other)).decode())
    assert digests[0] == digests[1] != digests[2]


def test_a_host_has_the_name_of_its_certificate() -> None:
    issued = certificates.issue(ending_authority(time.time()), "host:h1", now=time.time())
    assert collection.certified_name(issued.certificate.decode()) == "h1"
    assert collection.certified_name("") == ""
