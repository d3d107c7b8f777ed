"""The places at which version 0.4 and earlier have quoted Docker's errors about a container. Pure.

Such an error may have a password, like the options of a mount that has failed. It is still in the journals
and in the logs of that time. A stored text may be cut at any place.
"""

import re
from typing import Any

from msgspec.structs import replace

_QUOTE = (
    r"(?<=\(it can't start): (?:.*(?=\): see 'docker logs )|.*)"
    r"|(?<= can't be inspected) \((?:.*\)(?=, so its names )|.*)"
    r"|(?<= can't be connected): (?:.*(?=\): the agent keeps trying)|.*)"
)


def without_engine_text(text: str) -> str:
    return re.sub(_QUOTE, "", text)


def unquoted_journal(journal: Any) -> Any:
    """Return a `JournalRecord` without Docker's texts."""
    incidents = (
        replace(incident, problem=replace(incident.problem, text=without_engine_text(incident.problem.text)))
        for incident in journal.incidents
    )
    return replace(journal, incidents=tuple(incidents))
