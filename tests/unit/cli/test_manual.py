"""The manual pages, which come out of the commands and options."""

import re

from docgen.commands import commands
from docgen.man_pages import _text, of_command, of_options

from plait.agent.options.config import Config
from plait.agent.options.option import declared
from plait.cli.main import cli

REQUESTS = {".TH", ".SH", ".SS", ".TP", ".PP", ".B", ".BR", ".BI", ".I", ".br"}


def test_every_command_and_option_is_in_them() -> None:
    page = of_command()
    for path, _ in commands("", cli):
        assert f'.SS "plait {path}'.replace("-", "\\-") in page
    assert re.findall(r"^\.TP\n\.B (\w+)$", of_options(), re.M) == [each.name for each in declared(Config)]


def test_no_text_in_them_is_taken_for_a_request() -> None:
    for page in (of_command(), of_options()):
        requests = {line.split(" ")[0] for line in page.splitlines() if line.startswith((".", "'"))}
        assert requests <= REQUESTS


def test_text_stays_text() -> None:
    assert _text(r".so `C:\x` [there](https://example.org) --now") == r"\&.so \fBC:\ex\fP there \-\-now"
