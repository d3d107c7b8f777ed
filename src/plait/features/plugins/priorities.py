"""The flow priorities of plugins' rules, table by table."""

from plait.flows.pipeline import Table
from plait.flows.priority import Priorities, Priority, PriorityRange


class InResolve(Priorities, table=Table.RESOLVE):
    TO_PLUGINS = Priority(1)
    """An IP packet of a port with plugins' egress rules goes to PLUGIN_EGRESS, in place of the miss."""


class InPluginEgress(Priorities, table=Table.PLUGIN_EGRESS):
    RULE = PriorityRange(2, 1001)
    """A packet that a rule matches is dropped, or goes to the next plugin or to SERVICE. The priority is 1001
    minus the rule's index among all rules of its plugin."""
    NO_RULE = Priority(1)
    """Any other packet goes to the next plugin, or to SERVICE."""


class InDeliver(Priorities, table=Table.DELIVER):
    TO_PLUGINS = Priority(110)
    """An IP packet to a port with plugins' ingress rules goes to PLUGIN_INGRESS, unless it has
    PASSED_PLUGINS."""


class InPluginIngress(Priorities, table=Table.PLUGIN_INGRESS):
    HOST_SERVICES = Priority(1002)
    """A packet of the host services skips all plugins, and returns to DELIVER."""
    RULE = PriorityRange(2, 1001)
    """A packet that a rule matches is dropped, or goes to the next plugin or to DELIVER. The priority is 1001
    minus the rule's index among all rules of its plugin."""
    NO_RULE = Priority(1)
    """Any other packet goes to the next plugin, or returns to DELIVER."""


PRIORITIES = (InResolve, InPluginEgress, InDeliver, InPluginIngress)
