"""The remains of ML2/OVS and ML2/OVN after a migration: on the hosts, and in Neutron's database."""

import asyncio
from collections.abc import Iterator

from neutron_lib import constants
from neutron_lib.context import Context
from neutron_lib.plugins import directory
from oslo_config import cfg

from plait.intent import Intent
from plait.intent.errors import counted
from plait_neutron.ml2.agents import AGENT_TYPE
from plait_neutron.sync.kind import Ref
from plait_neutron.sync.neutron import Neutron
from plait_neutron.sync.problems import FORMER, Note, Problems

CHECK = "former-backend"
"""The doctor's check that each agent repeats for its host."""

_AGENTS = (
    constants.AGENT_TYPE_OVS,
    constants.AGENT_TYPE_L3,
    constants.AGENT_TYPE_DHCP,
    constants.AGENT_TYPE_METADATA,
    constants.AGENT_TYPE_METERING,
)
_LOOK_AGAIN_S = 30.0
_WITH_NOTICE_S = 10.0
"""The interval while there is a notice, because an operator who deletes the records reads the status next."""


async def report_former_agents(plait: Intent, neutron: Neutron) -> None:
    """Keep a notice in `plait status` while `in_neutron` finds something. Never returns."""
    problems, may_have_note = Problems(plait.store, cfg.CONF.plait.project), True
    async with asyncio.TaskGroup() as group:
        group.create_task(problems.run())
        while True:
            note = await neutron.call(notice)
            if note is not None or may_have_note:
                await problems.write({Ref(FORMER, "agents"): note})
            may_have_note = note is not None
            await asyncio.sleep(_WITH_NOTICE_S if may_have_note else _LOOK_AGAIN_S)


def notice(context: Context) -> Note | None:
    """Return the notice about the former agents and their ports; None without any."""
    if not (lines := in_neutron(context)):
        return None
    records = counted(len(lines), "record")
    text = f"Neutron still has {records} of them: 'plait-neutron sync --check' prints how to delete each"
    return Note(text, is_notice=True)


async def on_hosts(plait: Intent) -> list[str]:
    """Return a line for each finding that an agent has reported. Raises StoreError."""
    return [
        f"host {host.host.name}: {problem.text}"
        for host in await plait.hosts.list()
        for problem in (() if host.health is None else host.health.problems)
        if problem.check == CHECK
    ]


def in_neutron(context: Context) -> list[str]:
    """Return a line for each former agent, and for each port whose agent is deleted.

    There is none before Plait's first agent runs, because the former ones are in force until then.
    """
    agents = directory.get_plugin().get_agents(context)
    migrated = {each["host"] for each in agents if each["agent_type"] == AGENT_TYPE}
    if not migrated or "openvswitch" in cfg.CONF.ml2.mechanism_drivers:
        return []
    lines = [
        f"agent {each['id']}: Plait has replaced this {each['agent_type']} of host {each['host']}: "
        f"openstack network agent delete {each['id']}"
        for each in agents
        if each["agent_type"] in _AGENTS and (each["host"] in migrated or not each["alive"])
    ]
    has_l3_agents = any(each["agent_type"] == constants.AGENT_TYPE_L3 for each in agents)
    return lines if has_l3_agents else [*lines, *_ports_of_l3_agents(context)]


def _ports_of_l3_agents(context: Context) -> Iterator[str]:
    """A migration back creates new ones. Those of distributed routers hold addresses of subnets."""
    owners = [
        constants.DEVICE_OWNER_ROUTER_HA_INTF,
        constants.DEVICE_OWNER_ROUTER_SNAT,
        constants.DEVICE_OWNER_AGENT_GW,
    ]
    for port in directory.get_plugin().get_ports(context, filters={"device_owner": owners}, fields=["id"]):
        yield f"port {port['id']}: its L3 agent is deleted: openstack port delete {port['id']}"
