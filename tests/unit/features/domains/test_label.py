"""The label `plait.domains` and its security group."""

import pytest

from plait.frontends.engines.labels import read_domains
from plait.intent import Intent, IntentError
from plait.intent.domain_groups import groups_for
from plait.model.checks import Invalid
from plait.model.codec import encode
from plait.model.entities import LiveHost
from plait.store import keys
from plait.store.api import Put
from plait.store.memory import MemoryStore


@pytest.mark.parametrize(
    "text", ["", "a.example:", "https://a.example", "192.0.2.1:443", "a.example:443/icmp"]
)
def test_a_bad_label_is_refused(text: str) -> None:
    with pytest.raises(Invalid):
        read_domains({"plait.domains": text})


async def test_an_older_agent_prevents_new_groups_but_closes_no_container_of_an_existing_one() -> None:
    intent = Intent(store := MemoryStore())
    groups = await groups_for(intent, read_domains({"plait.domains": "a.example:443,b.example:53/udp"}))
    await store.commit([], [Put(keys.host("old"), encode(LiveHost(name="old", vtep="192.0.2.1")))])
    same = read_domains({"plait.domains": "B.example:53/udp, a.example:443/tcp"})
    assert await groups_for(intent, same) == groups
    with pytest.raises(IntentError, match="can't restrict DNS"):
        await groups_for(intent, read_domains({"plait.domains": "c.example"}))
