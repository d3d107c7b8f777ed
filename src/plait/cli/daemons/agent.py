"""`plait agent`: reads the configuration, runs the agent, and reports a failure in one line."""

import asyncio
import gc
import os
import sys
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from plait.agent.options.config import Config, load, overruled
from plait.agent.options.last_valid import load_or_last_valid
from plait.agent.options.option import ConfigError, declared
from plait.agent.options.secret_files import close_secret_files
from plait.cli import interrupts
from plait.cli.output import printable
from plait.cli.session import Session, output_options
from plait.operations.operation import examples
from plait.operations.results import Headline
from plait.runtime.own_modules import run_again

if TYPE_CHECKING:
    from plait.agent.driver import Driver, Extension
    from plait.model.health.faults import Fault

OPTIONS = declared(Config)
ADDRESS_WITHIN_S = 60.0
"""How long an agent that systemd starts waits for DHCP. Docker waits for the agent meanwhile."""


@click.pass_obj
def _run(session: Session, /, config_file: Path | None, check: bool, **flags: str | None) -> None:
    """Run the agent of this host until SIGTERM.

    The agent needs Open vSwitch. Traffic keeps flowing while the agent is stopped.
    """
    if not check:
        # The agent handles SIGTERM itself, so that systemd can tell a stop from a failure.
        interrupts.leave()
        close_secret_files(config_file)  # The self-checks repeat it, and report a failure.
    if flags["store"] is None:
        flags["store"] = session.store_option
    try:
        config, refusal = (
            (load(flags, file=config_file), None) if check else load_or_last_valid(flags, file=config_file)
        )
    except ConfigError as error:
        _refuse(str(error), code=2)
    if check:
        _check(session, config)
        return
    # The imports below are heavy: a wrong option is reported before them.
    from plait.agent import log
    from plait.agent.agent import run
    from plait.agent.first_use import guard_imports
    from plait.agent.part import Task
    from plait.agent.restarts import Restarts
    from plait.cluster.confinement.forwarding import for_member
    from plait.doctor.member import wait_while_cloned
    from plait.features.encryption.membership import choose_vtep
    from plait.net.transport.unix_socket import SocketUnusable
    from plait.store.api import StoreError

    extensions = _extensions(config, partial(load, flags, file=config_file), config_file)
    log.configure(level=config.log_level, format=config.log_format)
    guard_imports()
    if refusal is not None:
        extensions.append(partial(_report_last_valid, refusal))
    recording: AbstractContextManager[None] = nullcontext()
    if _is_service():
        restarts = Restarts(config)
        recording = restarts.recording()
        extensions.append(lambda driver: [Task(partial(restarts.report, driver.engine.faults))])
    gc.freeze()  # Modules stay for ever: full collections need not visit them.
    try:
        with recording:
            address = _own_address(config)
            asyncio.run(wait_while_cloned(config, address))
            begins_anew = asyncio.run(run(config, address, extensions, choose_vtep, for_member))
    except* (StoreError, OSError, SocketUnusable) as group:
        _refuse("; ".join(str(error) for error in group.exceptions), code=1)
    if begins_anew:
        # As after any restart: from the state cache, and without the open files and sockets.
        run_again()


def _extensions(
    config: Config, load_again: Callable[[], Config], file: Path | None = None
) -> "list[Extension]":
    """Return what is built on the agent: features, frontends, and the doctor's checks."""
    from plait.cli.daemons.frontends import frontends
    from plait.doctor import member
    from plait.features.wiring import EXTENSIONS

    extensions: list[Extension] = [*EXTENSIONS, lambda driver: frontends(driver.site), member.parts]
    if config.self_checks:
        from plait.doctor.self_checks import SelfChecks

        def check_files() -> "list[Fault]":
            return [*close_secret_files(file), *overruled(file)]

        extensions.append(lambda driver: [SelfChecks(driver.engine, load_again, check_files)])
    return extensions


def _report_last_valid(refusal: ConfigError, driver: "Driver") -> tuple[()]:
    import structlog

    from plait.model.health.fault_kinds import LAST_VALID_OPTIONS

    structlog.get_logger("plait.agent").error(
        "options are refused, using the last valid ones", reason=str(refusal)
    )
    driver.engine.faults.set("options", LAST_VALID_OPTIONS(refusal=refusal))
    return ()


def _is_service() -> bool:
    """Return whether systemd has started this process, and so starts another one if it fails."""
    return bool(os.environ.get("NOTIFY_SOCKET"))


def _own_address(config: Config) -> str:
    """Return the underlay address. Raises OSError."""
    from plait.agent.switch.underlay import underlay_address
    from plait.net.processes.notify import Notifier

    deadline = time.monotonic() + (ADDRESS_WITHIN_S if _is_service() else 0)
    while True:
        try:
            return underlay_address(config.underlay_address, config.store)
        except OSError:
            if time.monotonic() >= deadline:
                raise
        # After a restart in the same process the watchdog already runs.
        Notifier().waiting("waiting for an address of this host")
        time.sleep(0.2)


def _check(session: Session, config: Config) -> None:
    from plait.agent.preflight import findings

    found = session.wait(findings(config))
    lines = (
        Headline(*(("ok", "green") if each["ok"] else ("error", "red")), f"{each['check']}: {each['detail']}")
        for each in found
    )
    session.printer.answer(found, lines)
    if not all(each["ok"] for each in found):
        raise click.exceptions.Exit(1)


def _refuse(reason: str, *, code: int) -> None:
    print(f"plait agent: {printable(reason)}", file=sys.stderr)
    raise SystemExit(code)


agent = click.Command(
    "agent",
    callback=_run,
    help=_run.__doc__,
    epilog=examples("plait agent --store etcd://192.0.2.1:2379", "plait agent --check --config new.toml"),
    params=[
        click.Option(
            ["--check"],
            is_flag=True,
            help="Only check the options, the store, Open vSwitch, the underlay and folders; change nothing.",
        ),
        click.Option(
            ["--config", "config_file"],
            type=click.Path(path_type=Path, dir_okay=False),
            help="The configuration file, in TOML [default: /etc/plait/plait.toml, if it exists].",
        ),
        *(
            click.Option(
                [option.flag, option.name],
                metavar=option.option.unit.upper() or None,
                help=f"{option.option.effect} Default: {option.default_text}. [${option.variable}]",
            )
            for option in OPTIONS
        ),
    ],
)
output_options(agent)
