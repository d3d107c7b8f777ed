"""A host's `Site` without a switch, for tests of frontends."""

from plait.agent.engine import Engine
from plait.agent.frontend import Site
from plait.agent.replica.own_ports import OwnPorts


def site_of(config, store, engine=None, **more) -> Site:
    engine = engine or Engine(config.host)
    return Site(config, OwnPorts(store, config.host, engine.faults), engine, None, **more)
