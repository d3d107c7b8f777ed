"""Unexpected errors: each delays only the object that has it, and the log names it."""

from collections.abc import Mapping

import pytest
from neutron.tests.unit.plugins.ml2 import test_plugin as ml2
from oslo_config import cfg

from plait.intent import Intent
from plait.model.entities import Network
from plait_neutron import config, sync
from plait_neutron.kinds.network import NetworkKind
from plait_neutron.sync.kind import Ref, Row
from plait_neutron.sync.report import reason
from plait_neutron.sync.settler import Settler
from tests.unit.neutron_case import Cloud, WithPlait, with_settler


class Faulty(NetworkKind):
    """Networks, with a fault for each of two names."""

    batch = 10

    def wanted(self, row: Row) -> Network | None:
        if row["name"] == "unreadable":
            raise KeyError("segments")
        return super().wanted(row)

    async def create(self, plait: Intent, specs: Mapping[str, Network]) -> None:
        if any(spec.mtu_bytes == 1111 for spec in specs.values()):
            raise AttributeError("no field 'size'")
        await super().create(plait, specs)


@pytest.mark.slow
class TestFaults(WithPlait, ml2.Ml2PluginV2TestCase):
    """One server, and a kind that fails."""

    def test_one_things_fault_does_not_hold_back_the_others(self) -> None:
        cloud = Cloud(self)
        unreadable = cloud.create("network", name="unreadable")["id"]
        unwritable = cloud.create("network", name="unwritable", mtu=1111)["id"]
        good = {cloud.create("network", name=f"good-{n}")["id"] for n in range(3)}
        sync.register(Faulty())

        async def work(settler: Settler) -> None:
            failures = await settler.settle(Ref("network", id) for id in {unreadable, unwritable, *good})
            assert {ref.id: reason(error) for ref, error in failures.items()} == {
                unreadable: "KeyError: 'segments'",
                unwritable: "AttributeError: no field 'size'",
            }
            assert {network.name for network in await settler.plait.networks.list()} == good

        with_settler(self.hosts, work)


def test_the_reason_of_a_group_is_that_of_its_first_error() -> None:
    group = ExceptionGroup("unhandled", [ExceptionGroup("inner", [ValueError("one\ntwo")])])
    assert reason(group) == "ValueError: one"


def test_a_wrong_option_is_refused_when_the_driver_loads(tmp_path, monkeypatch) -> None:
    (file := tmp_path / "ml2_conf.ini").write_text("[plait]\nvif_type = tapp\n")
    monkeypatch.setattr(cfg, "CONF", cfg.ConfigOpts())
    cfg.CONF([], default_config_files=[str(file)])
    with pytest.raises(cfg.ConfigFileValueError, match="tapp"):
        config.register()
