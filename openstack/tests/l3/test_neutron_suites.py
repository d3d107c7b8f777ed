"""Neutron's own test classes for routers and floating IPs, with Plait's drivers."""

from typing import Any

from neutron.tests.unit.extensions import test_extraroute, test_l3, test_l3_ext_gw_mode
from neutron.tests.unit.plugins.ml2 import test_plugin as ml2
from neutron_lib.constants import FLOATINGIP_STATUS_DOWN as DOWN

from tests.unit.neutron_case import Carried


class _WithOneMoreName:
    """Calls an argument of ExtGwModeIntTestCase as it calls it itself."""

    def setUp(self, plugin: str, service_plugins: dict[str, str]) -> None:
        super().setUp(plugin=plugin, svc_plugins=service_plugins)


class TestRouters(
    Carried,
    ml2.Ml2PluginV2TestCase,
    _WithOneMoreName,
    test_l3_ext_gw_mode.ExtGwModeIntTestCase,
    test_l3.L3NatTestCaseBase,
    test_extraroute.ExtraRouteDBTestCaseBase,
):
    """Routers, their external gateways, their routes, and floating IPs. External networks are VLANs."""

    network_types = ("vlan",)
    l3_plugin = "plait_neutron.l3.plugin.PlaitRouterPlugin"

    def setUp(self, *args: Any, **kwargs: Any) -> None:
        super().setUp(*args, **kwargs)
        self.setup_notification_driver()

    # A floating IP is DOWN until Plait has it.

    def test_create_floatingip_with_assoc(self) -> None:
        super().test_create_floatingip_with_assoc(expected_status=DOWN)

    def test_floatingip_update(self) -> None:
        super().test_floatingip_update(expected_status=DOWN)

    def test_floatingip_update_subnet_gateway_disabled(self) -> None:
        super().test_floatingip_update_subnet_gateway_disabled(expected_status=DOWN)

    def test_floatingip_update_to_same_port_id_twice(self) -> None:
        super().test_floatingip_update_to_same_port_id_twice(expected_status=DOWN)
