"""The services of a cloud that are no API servers, and RabbitMQ between them."""

import socket
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from plait.lab import netns
from plait.lab.lab import Lab
from plait.lab.processes import spawn
from plait.lab.waiting import wait_until

AMQP_PORT = 5672


class Daemons(ExitStack):
    """Processes that end with the block."""

    def __init__(self, lab: Lab, folder: str) -> None:
        super().__init__()
        self._journal = lab.journal.path
        self.directory = lab.directory / folder
        self.directory.mkdir()

    def start(
        self,
        name: str,
        command: Sequence[object],
        namespace: str | None = None,
        env: Mapping[str, str] | None = None,
        inherited: tuple[int, ...] = (),
    ) -> Path:
        """Start a process, and return its log."""
        log, words = self.directory / f"{name}.log", [str(each) for each in command]
        place = {"namespace": namespace, "env": env, "inherited": inherited}
        self.callback(spawn(words, name=name, journal=self._journal, log=log, **place).kill)
        return log


def start_rabbitmq(daemons: Daemons, namespace: str, *also_in: str) -> str:
    """Run it in a namespace, and return its URL on the loopback of this one and of those `also_in`."""
    own = daemons.directory
    # Erlang would leave an epmd of its own behind.
    daemons.start("epmd", ["epmd"], namespace)
    env = {
        "HOME": str(own),
        "RUNNING_UNDER_SYSTEMD": "true",  # The script then becomes the server, instead of starting a child.
        "RABBITMQ_NODENAME": "rabbit@localhost",
        "RABBITMQ_MNESIA_BASE": str(own / "mnesia"),
        "RABBITMQ_LOG_BASE": str(own),
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(own / "plugins"),
        "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "+S 1 +sbwt none -start_epmd false",
    }
    log = daemons.start("rabbitmq", ["/usr/lib/rabbitmq/bin/rabbitmq-server"], namespace, env)
    wait_until(lambda: "completed with" in log.read_text(), "RabbitMQ has started", timeout_s=400)
    first = socket.create_server(("127.0.0.1", 0))
    address = first.getsockname()
    for listener in (
        first,
        *(netns.inside(each, partial(socket.create_server, address)) for each in also_in),
    ):
        relay = [sys.executable, "-m", "plait.lab.relay", listener.fileno(), "127.0.0.1", AMQP_PORT]
        with listener:
            daemons.start("amqp-relay", relay, namespace, inherited=(listener.fileno(),))
    return f"rabbit://guest:guest@127.0.0.1:{address[1]}/"
