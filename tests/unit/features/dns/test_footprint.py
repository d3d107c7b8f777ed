"""The modules that the resolver and its supervisor leave out."""

import subprocess
import sys

import pytest

_LOGS = """
import structlog
from plait.agent import log
log.configure(level="warning", format="{0}")
(plain := log.PlainLogger()).configure(level="warning", format="{0}")
for logger in (structlog.get_logger(), plain):
    logger.info("hidden")
    logger.warning("server is silent", server="a\\nb", token="secret")
"""


def python(program: str) -> str:
    return subprocess.check_output([sys.executable, "-c", program], text=True, stderr=subprocess.STDOUT)


@pytest.mark.parametrize(
    ("module", "unwanted"), [("process", {"click", "structlog", "dns.message"}), ("agent", {"dns.message"})]
)
@pytest.mark.ci
def test_a_start_loads_no_large_library(module: str, unwanted: set[str]) -> None:
    loaded = python(f"import sys, plait.features.dns.{module}; print(*sys.modules)").split()
    assert unwanted.intersection(loaded) == set()


@pytest.mark.parametrize("format", ["text", "json"])
@pytest.mark.ci
def test_the_resolver_logs_the_same_lines_as_the_agent(format: str) -> None:
    without_time = python(_LOGS.format(format)).translate(dict.fromkeys(b"0123456789"))
    of_agent, of_resolver = without_time.splitlines()
    assert of_agent == of_resolver
