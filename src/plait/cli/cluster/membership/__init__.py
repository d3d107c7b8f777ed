"""`plait cluster`: the hosts that are members of the cluster, and their certificates."""

import click

from plait.cli.cluster import encryption, firewall
from plait.cli.cluster.membership import joining, leaving, managers, readdressing, status, tokens, units

_COMMANDS = (
    *(joining.init, joining.join, tokens.token, status.status, readdressing.set_address),
    *(managers.promote, managers.demote, managers.etcdctl, managers.replace_authority),
    *(encryption.encrypt, firewall.firewall, leaving.leave, leaving.uninstall),
    *(units.renew, units.serve, units.update_units),
)


@click.group(commands=_COMMANDS)
def cluster() -> None:
    """Make a cluster of machines, and seal all that passes between them.

    'plait cluster init' on the first host prints the command by which others join. Each command can be
    repeated after it was interrupted: it goes on where it was.
    """
