"""Neutron's empty tables, as SQL that is kept in the venv: its migrations take ten times as long."""

import hashlib
import json
import os
import sys
import sysconfig
from collections.abc import Callable, Iterator
from pathlib import Path

import sqlalchemy


def create(url: str, migrate: Callable[[], object]) -> None:
    """Fill an empty database. `migrate` does that once for each set of installed packages."""
    packages = sorted(each.name for each in Path(sysconfig.get_path("purelib")).glob("*.dist-info"))
    kept = Path(sys.prefix, f"tables-{hashlib.sha256(repr(packages).encode()).hexdigest()[:16]}.json")
    engine = sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool)
    if not kept.exists():
        migrate()
        with engine.connect() as connection:
            written = kept.with_suffix(f".{os.getpid()}-{id(engine)}")
            written.write_text(json.dumps(list(_statements(connection))))
            written.replace(kept)
        return
    with engine.begin() as connection:
        connection.exec_driver_sql("SET foreign_key_checks = 0")
        for statement, values in json.loads(kept.read_text()):
            connection.exec_driver_sql(statement, tuple(values))


def _statements(connection: sqlalchemy.Connection) -> Iterator[tuple[str, list[object]]]:
    for (table,) in connection.exec_driver_sql("SHOW TABLES").all():
        yield connection.exec_driver_sql(f"SHOW CREATE TABLE `{table}`").one()[1], []
        for row in connection.exec_driver_sql(f"SELECT * FROM `{table}`").all():
            values = [None if each is None else str(each) for each in row]
            yield f"INSERT INTO `{table}` VALUES ({', '.join(['%s'] * len(row))})", [*values]
