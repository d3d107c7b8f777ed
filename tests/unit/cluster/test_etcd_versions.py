import re
from pathlib import Path

import pytest

from plait.cluster.etcd import etcd_versions


@pytest.mark.parametrize(
    ("installed", "of_cluster", "remedy"),
    [
        ("3.4.23", "3.4.44", None),
        ("3.5.30", "3.4.23", None),
        ("3.5.16", "3.5.30", None),
        ("3.6.0-rc.1", "3.5.32", None),
        ("3.10.0", "3.9.1", None),
        ("3.4.23", "3.5.30", "install 3.5.30 on this host too"),
        ("3.6.11", "3.5.30", "first upgrade all managers to etcd 3.5.32 or newer"),
        ("3.7.0", "3.5.33", "first upgrade all managers to etcd 3.6.11 or newer"),
    ],
)
def test_a_new_manager_is_refused_only_for_a_forbidden_step(installed: str, of_cluster: str, remedy) -> None:
    refusal = etcd_versions.refusal(installed, of_cluster)
    assert (refusal and refusal.partition(": ")[2]) == remedy


def test_the_package_has_one_etcd_whose_predecessors_are_known() -> None:
    pins = (Path(__file__).parents[3] / "packaging/etcd.sha256").read_text()
    (version,) = set(re.findall(r"etcd-server_([\d.]+)-", pins))
    assert etcd_versions.numbers(etcd_versions.oldest_before(version)) < etcd_versions.numbers(version)
