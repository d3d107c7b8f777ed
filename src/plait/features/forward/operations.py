"""`plait forward`. It is no operation of the API, because its port is on the machine that it runs on."""

import os
from collections.abc import Sequence
from contextlib import AsyncExitStack
from ipaddress import ip_address
from typing import TYPE_CHECKING, TypedDict

import click

from plait.cli import interrupts
from plait.cli.commands import local_command
from plait.cli.session import Session
from plait.features.forward.spec import ForwardSpec, parse
from plait.model.messages import socket_text
from plait.operations.parameters import Written
from plait.operations.results import Result

if TYPE_CHECKING:
    from plait.features.forward.local_port import Connector


class ForwardRow(TypedDict):
    """A local port that listens. `leads_to` is the target of this moment."""

    addresses: list[str]
    local_port: int
    target: str
    port: int
    leads_to: str


@local_command(
    "plait forward db:5432",
    "plait forward 15432:db:5432 8080:service/web:80",
    "plait forward 0:db.backend:5432 -o json",
    "plait forward 0.0.0.0:6379:cache:6379",
)
@click.argument(
    "specs",
    metavar="[[ADDRESS:]LOCAL:]TARGET:PORT...",
    type=Written("forward", parse),
    nargs=-1,
    required=True,
)
def forward(session: Session, specs: Sequence[ForwardSpec]) -> None:
    """Forward local TCP ports to ports, containers or services on any host, until Ctrl-C.

    TARGET is a name, an id or a DNS name, such as that of a Compose service. NAME.NETWORK, port/NAME and
    service/NAME choose among equal names. Each connection resolves it again, and a service chooses a healthy
    backend. LOCAL is PORT unless it is given, and 0 is any free port. ADDRESS is loopback unless it is given.

    The connections bypass security groups, and come from the address of the target's DNS resolver. With
    PLAIT_SERVER they need the token of a member or an admin, and are in the API's audit log.
    """
    interrupts.run(_forward(session, specs))


async def _forward(session: Session, specs: Sequence[ForwardSpec]) -> None:
    from plait.features.forward.local_port import listening, serve
    from plait.runtime.tasks import until_one_ends

    def report(line: str) -> None:
        session.remark(f"plait: {line}")

    async with AsyncExitStack() as stack:
        connector = _connector(session, stack)
        ports = [(spec, stack.enter_context(listening(spec))) for spec in specs]
        targets = [await connector.check(spec) for spec in specs]
        rows = [
            ForwardRow(
                addresses=[each.getsockname()[0] for each in listeners],
                local_port=listeners[0].getsockname()[1],
                target=spec.target,
                port=spec.number,
                leads_to=target,
            )
            for (spec, listeners), target in zip(ports, targets, strict=True)
        ]
        for row in rows:
            if not ip_address(row["addresses"][0]).is_loopback:
                report(f"warning: every machine that reaches {_local(row)} can connect in your name")
            line = f"{_local(row)} -> {row['target']}:{row['port']} (now {row['leads_to']})"
            session.send(Result(row, [line], "local_port", is_streamed=True))
        await until_one_ends(
            *(serve(each, spec, connector, report) for spec, listeners in ports for each in listeners)
        )


def _connector(session: Session, stack: AsyncExitStack) -> "Connector":
    """Return the way to the targets, by the API or by the store, which `stack` then closes."""
    if session.uses_server:
        from plait.features.forward.client import ApiConnector

        return ApiConnector(session.chosen_project)
    from plait.features.forward.callback import StoreConnector

    session.refuse_missing_store()
    stack.push_async_callback(session.store.close)
    return StoreConnector(session.store, session.project, f"(uid {os.getuid()})")


def _local(row: ForwardRow) -> str:
    return " and ".join(socket_text(address, row["local_port"]) for address in row["addresses"])
