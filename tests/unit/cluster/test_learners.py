"""The host of a learner in etcd, and the learners that no host will finish."""

import pytest

from plait.cluster.etcd import learners
from plait.model.cluster.membership import Admission
from plait.store.etcd.admin import Member


def member(name: str, number: int, *, is_learner: bool = True) -> Member:
    return Member(number, name, (f"https://192.0.2.{number}:2380",), (), is_learner)


def manager(host: str, number: int) -> Admission:
    record = {"public_key": "00", "permit": "", "signed_by": "", "expires_at": 0, "is_manager": True}
    return Admission(host=host, address=f"192.0.2.{number}", **record)


@pytest.mark.parametrize(
    ("learner", "promoted", "host", "is_abandoned"),
    [
        (member("h2", 2), [manager("h2", 2)], "h2", False),
        (member("h2", 2), [manager("h3", 3)], "h2", True),
        (member("", 2), [manager("h2", 2), manager("h3", 3)], "h2", False),
        (member("", 12), [manager("h2", 2)], "h2", False),
        (member("", 12), [manager("h2", 2), manager("h3", 3)], "192.0.2.12", False),
        (member("", 2), [], "192.0.2.2", True),
    ],
)
def test_a_learner_belongs_to_a_host_whose_promotion_has_begun(learner, promoted, host, is_abandoned) -> None:
    # The first manager's etcd was taken over, and has another name than its host.
    members = [member("debian", 1, is_learner=False), learner]
    managers = [manager("h1", 1), *promoted]
    assert learners.host_of(learner, members, managers) == host
    assert learners.abandoned(members, managers) == [learner] * is_abandoned
