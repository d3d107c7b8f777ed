"""The warning that a container loses the security groups that commands gave its port."""

from collections.abc import Iterable

from plait.cli.rendering.output import remark
from plait.intent.errors import some
from plait.model.entities import ATTACHED_DEVICE, Port


def warn_of_lost_groups(ports: Iterable[Port], groups: Iterable[str]) -> None:
    """Print a warning if groups were given to ports of containers."""
    names = [each.name for each in ports if each.namespace and ATTACHED_DEVICE.fullmatch(each.device or "")]
    if names and (label := ",".join(groups)):
        remark(
            f"warning: a container gets a new port without these groups when it restarts "
            f"({some('port', names)}): create it with the label plait.groups={label} to keep them"
        )
