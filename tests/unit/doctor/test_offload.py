"""The sums of offloaded bytes; tests/lab/policy/test_offload.py has a real switch."""

import random

from plait.doctor.offload import count_bytes

DUMP = """\
recirc_id(0),in_port(a), packets:9, bytes:900, used:0.1s, dp:tc, actions:ct(zone=1),recirc(0x5)
recirc_id(0x5),in_port(a), packets:6, bytes:600, used:0.1s, dp:tc, actions:b
recirc_id(0x5),in_port(a), packets:3, bytes:300, used:0.1s, flags:P., dp:ovs, actions:c
recirc_id(0),in_port(b), packets:1, bytes:100, used:0.1s, offloaded:yes, dp:tc, actions:a
"""


def test_a_packet_counts_once_at_its_last_flow():
    assert str(count_bytes(DUMP)) == "70 % of 1,000 recent bytes offloaded to tc, 10 % to a NIC"


def test_no_share_of_a_damaged_dump_exceeds_the_total():
    dice = random.Random(1)
    for _ in range(300):
        first, last = (dice.randrange(len(DUMP)) for _ in range(2))
        counted = count_bytes(DUMP[:first] + chr(dice.randrange(256)) + DUMP[last:])
        assert max(counted) == counted.total, str(counted)
