"""`plait audit`."""

import click

from plait.cli.declare import answers, examples
from plait.cli.session import Session, shared_options
from plait.intent import audit as find_faults


@click.command(epilog=examples("plait audit"))
@shared_options
@answers(list[str])
@click.pass_obj
def audit(session: Session) -> int:
    """Look for leaked, missing or duplicate claims in the store, and for states of deleted ports.

    Exit code 0 if there are none, 3 otherwise. Run it while nothing changes: half-done changes look wrong.
    """
    faults = session.run(lambda intent: find_faults(intent.store))
    session.printer.answer(faults, faults or ["nothing is leaked, missing or duplicated"])
    return 3 if faults else 0
