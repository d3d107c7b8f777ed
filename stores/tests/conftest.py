"""Tests of what only one driver has. `make databases` runs them with those of all databases."""

from tests.contract.conftest import engine, opened, store  # noqa: F401
from tests.contract.databases.conftest import database, deploy, store_url  # noqa: F401
