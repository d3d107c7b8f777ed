"""Loaded into the API servers, whose requests take most of the tests' time."""

import gc

import sqlalchemy

gc.set_threshold(100_000, 50, 100)


@sqlalchemy.event.listens_for(sqlalchemy.Engine, "engine_connect")
def _keep_compiled_queries(connection: sqlalchemy.Connection) -> None:
    """Neutron has more queries than the 500 that SQLAlchemy keeps."""
    connection.engine._compiled_cache.capacity = 10_000
