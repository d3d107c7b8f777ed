"""The label `plait.domains` and its security group."""

import pytest

from plait.frontends.engines.labels import read_domains
from plait.intent import Intent
from plait.intent.domain_groups import groups_for
from plait.model.checks import Invalid
from plait.store.memory import MemoryStore


@pytest.mark.parametrize(
    "text", ["", "a.example:", "https://a.example", "192.0.2.1:443", "a.example:443/icmp"]
)
def test_a_bad_label_is_refused(text: str) -> None:
    with pytest.raises(Invalid):
        read_domains({"plait.domains": text})


async def test_another_spelling_of_the_same_domains_gets_the_same_groups() -> None:
    intent = Intent(MemoryStore())
    groups = await groups_for(intent, read_domains({"plait.domains": "a.example:443,b.example:53/udp"}))
    same = read_domains({"plait.domains": "B.example:53/udp, a.example:443/tcp"})
    assert await groups_for(intent, same) == groups
