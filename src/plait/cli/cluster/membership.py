"""`plait cluster`: the hosts that are members of the cluster, and their certificates."""

import click

from plait.cli.cluster import firewall, joining, managers
from plait.operations.cluster.membership import encrypt, members

_COMMANDS = (
    *(joining.init, joining.join, managers.token, members, joining.set_address),
    *(managers.promote, managers.demote, managers.etcdctl, managers.replace_authority),
    *(encrypt, firewall.firewall, joining.leave, joining.uninstall),
    *(managers.renew, managers.serve, managers.update_units),
)


@click.group(commands=_COMMANDS)
def cluster() -> None:
    """Create a cluster of hosts, and encrypt the traffic between them.

    Run 'plait cluster init' on the first host: it prints the command that joins the others. If a command is
    interrupted, run it again: it resumes where it stopped.
    """
