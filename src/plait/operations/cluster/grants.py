"""The options that describe a grant, for `plait host confine` and `plait cluster token`."""

import re
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import click

from plait.model.cluster.grants import Grant, joined
from plait.operations.operation import UsageError
from plait.store.api import Store

F = TypeVar("F", bound=Callable[..., Any])

_OPTIONS = {
    "network": ("NETWORK", "A network that its containers may join. The following options apply there."),
    "group": ("GROUP", "A security group that they may be in."),
    "name": ("NAME", "A name for them, in which * is any text but a dot; or PROJECT/SERVICE of Compose."),
    "service": ("NAME", "A load balancer that they may declare and serve."),
    "site": ("NAME", "A site that they may serve, as in the label plait.http."),
    "publish": ("[IP:]PORT[/udp]", "A port that these load balancers may publish on all hosts."),
    "domains": ("LIST", "A value that their label plait.domains may have."),
}
_NAME = re.compile(r"[\w.*?-]{1,253}|[\w.-]{1,126}/[\w.-]{1,126}", re.ASCII)
_NUMBER = re.compile(r"([0-9a-f.:]+:)?([1-9][0-9]{0,4})(?:/(tcp|udp))?")


def grant_options(command: F) -> F:
    for option, (metavar, text) in reversed(_OPTIONS.items()):
        command = click.option(f"--{option}", metavar=metavar, multiple=True, help=f"{text} Repeatable.")(
            command
        )
    return command


async def read_grants(store: Store, project: str, **given: Sequence[str]) -> list[Grant]:
    """Return the grant of the options, if there is one. Raises UsageError, IntentError, Invalid."""
    from plait.cluster.confinement.commit import SITE_RULES
    from plait.cluster.confinement.confining import checked
    from plait.docker.compose.grants import of_labels

    if not given["network"]:
        for option in filter(given.get, _OPTIONS):
            raise UsageError(f"--{option} applies in a network", "add --network")
        return []
    for name in (*given["name"], *given["service"]):
        if not _NAME.fullmatch(name):
            raise UsageError(f"{name[:80]!r} is not a name", "write it like api, 'api-*' or shop/api")
    named = Grant(
        project=project,
        networks=tuple(given["network"]),
        groups=tuple(given["group"]),
        names=tuple(name for name in given["name"] if "/" not in name),
        workloads=tuple(name for name in given["name"] if "/" in name),
        services=tuple(given["service"]),
        published=tuple(map(_port_number, given["publish"])),
    )
    labels = [{rules.label: site} for rules in SITE_RULES for site in given["site"]]
    labels += ({"plait.domains": text} for text in given["domains"])
    return [joined([await checked(store, named), *map(of_labels, labels)])]


def _port_number(text: str) -> str:
    if (match := _NUMBER.fullmatch(text)) is None or int(match[2]) > 65535:
        raise UsageError(
            f"--publish {text[:80]!r} is not a port", "write it like 8080, 53/udp or 127.0.0.1:80"
        )
    return f"{match[1] or ''}{match[2]}/{match[3] or 'tcp'}"
