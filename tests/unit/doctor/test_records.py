"""The doctor's findings about the store's records."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from plait.agent.options.config import Config
from plait.diagnose.status import overview
from plait.doctor.checks.cluster import records
from plait.doctor.facts import Finding
from plait.intent import Full, Intent, PortSpec
from plait.runtime.tasks import closed_after
from plait.store.open import open_store


async def findings(intent: Intent, url: str) -> list[Finding]:
    cluster = SimpleNamespace(overview=await overview(intent.store))
    facts = SimpleNamespace(need_cluster=lambda: cluster, config=Config(host="h1", store=url))
    return [result async for result in records(facts) if isinstance(result, Finding)]


async def add_ports(intent: Intent, count: int) -> None:
    for _ in range(count):
        await intent.ports.create(PortSpec(network="web"))


async def test_a_subnet_that_is_nearly_full_is_an_advice_with_its_holders(tmp_path: Path) -> None:
    async with closed_after(open_store(url := f"sqlite://{tmp_path}/plait.db")) as store:
        await (intent := Intent(store)).networks.create("web", subnets=["10.0.0.0/28"])
        await add_ports(intent, 11)
        assert await findings(intent, url) == []
        await add_ports(intent, 1)
        (finding,) = await findings(intent, url)
    assert (finding.fault.kind.code, finding.is_advice) == ("subnet-nearly-full", True)
    assert "10.0.0.0/28" in finding.fault.text
    assert "12 of 13 addresses are in use by 12 ports" in finding.fault.text
    assert "'plait subnet create PREFIX --network web'" in finding.fault.remedy


async def test_a_tiny_subnet_that_is_full_is_no_finding(tmp_path: Path) -> None:
    async with closed_after(open_store(url := f"sqlite://{tmp_path}/plait.db")) as store:
        await (intent := Intent(store)).networks.create("web", subnets=["10.0.0.0/29"])
        await add_ports(intent, 5)
        with pytest.raises(Full):
            await add_ports(intent, 1)
        assert await findings(intent, url) == []
