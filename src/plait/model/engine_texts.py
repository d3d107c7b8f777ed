"""The places at which version 0.4 and earlier have quoted Docker's errors about a container. Pure.

Such an error may have a password, like the options of a mount that has failed. It is still in the problems of
older agents, in their logs, and in the journals that they have stored. A stored text may be cut at any place.
"""

import re

from msgspec.structs import replace

from plait.model.entities import Problem

_QUOTE = re.compile(
    r"(?<=\(it can't start): (?:.*(?=\): see 'docker logs )|.*)"
    r"|(?<= can't be inspected) \((?:.*\)(?=, so its names )|.*)"
    r"|(?<= can't be connected): (?:.*(?=\): the agent keeps trying)|.*)"
)


def without_engine_text(text: str) -> str:
    return _QUOTE.sub("", text)


def unquoted(problem: Problem) -> Problem:
    """Return a problem without Docker's text."""
    text = without_engine_text(problem.text)
    return problem if text == problem.text else replace(problem, text=text)
