"""Logs of security groups and ports."""

from typing import Any

from neutron.services.logapi.common import sg_validate  # noqa: F401 (it registers the checks of requests)
from neutron.services.logapi.drivers import base
from neutron_lib.api.definitions import portbindings
from neutron_lib.context import Context
from neutron_lib.plugins import directory
from neutron_lib.services.logapi import constants

from plait.intent.ports.port_spec import MAX_POLICY_GROUPS
from plait_neutron import sync
from plait_neutron.kinds import logs


class PlaitLoggingDriver(base.DriverBase):
    """Reports security groups and ports whose logs changed. Their kinds have the rest."""

    def __init__(self) -> None:
        interfaces = [portbindings.VIF_TYPE_TAP, portbindings.VIF_TYPE_OVS, portbindings.VIF_TYPE_UNBOUND]
        super().__init__("plait", interfaces, [portbindings.VNIC_NORMAL], [constants.SECURITY_GROUP])

    def create_log_precommit(self, context: Context, log_obj: Any) -> None:
        if log_obj.target_id:
            port = directory.get_plugin().get_port(context.elevated(), log_obj.target_id)
            if len(port["security_groups"]) >= MAX_POLICY_GROUPS:
                reason = f"a port in {MAX_POLICY_GROUPS} security groups can't be logged: log one of them"
                raise sync.Impossible(reason=reason)

    def create_log(self, context: Context, log_obj: Any) -> None:
        if log_obj.target_id:
            sync.changed("port", log_obj.target_id)
            return
        groups = (
            [log_obj.resource_id] if log_obj.resource_id else logs.of_project(context, log_obj.project_id)
        )
        sync.changed("security_group", *groups)

    update_log = delete_log = create_log
