"""Tests of what only these drivers have. `make databases` runs them after those of all databases."""

from tests.contract.conftest import engine, opened, store  # noqa: F401
from tests.contract.databases.conftest import database, deploy, store_url  # noqa: F401
