"""Transactions that roll back in Neutron's test database, as they do in MariaDB.

All sessions share one connection to SQLite in memory. Neutron's trunk plugin opens a second session whenever
it reads a parent port. The end of that session would end the request's transaction, too, and the request's
later writes would then stay even if Neutron refuses it.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any
from unittest.mock import patch
from weakref import WeakSet

from sqlalchemy import Connection, Engine, event


@contextmanager
def ended_by_outermost_session(engine: Engine) -> Iterator[None]:
    """Commit or roll back the shared connection only when no other session has a transaction."""
    begun: WeakSet[Connection] = WeakSet()

    def begins(connection: Connection) -> None:
        begun.add(connection)

    def ends(connection: Connection) -> None:
        begun.discard(connection)

    def end_unless_nested(end: Callable[[Any], None], shared: Any) -> None:
        if begun:
            shared.info["in_transaction"] = True  # Without this mark, oslo.db sends a second BEGIN.
        else:
            end(shared)

    with ExitStack() as stack:
        for name, listener in (("begin", begins), ("commit", ends), ("rollback", ends)):
            event.listen(engine, name, listener)
            stack.callback(event.remove, engine, name, listener)
        for name in ("do_commit", "do_rollback"):
            guarded = partial(end_unless_nested, getattr(engine.dialect, name))
            stack.enter_context(patch.object(engine.dialect, name, guarded))
        yield
