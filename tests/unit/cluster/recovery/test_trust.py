"""Root's consent to a recovery that may come from a confined host."""

import pytest

from plait.cluster.admission.join_protocol import NotAdmitted
from plait.cluster.recovery.trust import check_consent, prefer_unconfined
from plait.cluster.services import MachineError
from plait.model.cluster.membership import Admission, Recovery

MANAGER, MEMBER, CONFINED = MEMBERS = [
    Admission(
        host=f"h{n}", public_key="00", permit="", address=f"192.0.2.{n}", expires_at=0, signed_by="", **role
    )
    for n, role in enumerate(({"is_manager": True}, {}, {"grants": ()}), 1)
]


@pytest.mark.parametrize(
    ("members", "admits", "address"),
    [
        ([], "h3", "192.0.2.3"),
        (MEMBERS, "", "192.0.2.3"),
        (MEMBERS, "", "192.0.2.9"),
        (MEMBERS, "h1", "192.0.2.3"),
        (MEMBERS, "h3", "192.0.2.2"),
    ],
)
def test_a_host_follows_a_confined_one_only_by_its_name(members, admits, address):
    for trusted in (None, "h2"):
        with pytest.raises(NotAdmitted, match="--trust h3"):
            check_consent(members, Recovery(confined=admits), host="h1", address=address, trusted=trusted)
    check_consent(members, Recovery(confined=admits), host="h1", address=address, trusted="h3")


def test_other_recoveries_need_no_consent():
    check_consent(MEMBERS, Recovery(), host="h1", address=MEMBER.address, trusted=None)
    check_consent([MANAGER, MEMBER], Recovery(), host="h1", address="192.0.2.9", trusted=None)


def test_a_confined_host_leaves_the_recovery_to_an_unconfined_member():
    prefer_unconfined([MANAGER, CONFINED], "h3")
    with pytest.raises(MachineError, match="recover on h2"):
        prefer_unconfined(MEMBERS, "h3")
