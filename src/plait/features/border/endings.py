"""Why BGP sessions have ended, by GoBGP's log, because its API has no reason. Pure.

Source: pkg/server/fsm.go of GoBGP 3.10 and 4.8; RFC 4271, section 4.5; RFC 4486, section 3.
"""

import json
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any, NamedTuple

_CEASE, _BAD_PEER_AS, _COLLISION = 6, (2, 2), (6, 7)
_CODES = {
    1: "bad message header",
    2: "bad OPEN message",
    3: "bad UPDATE message",
    4: "hold timer expired",
    5: "unexpected message",
    _CEASE: "cease",
}
_SUBCODES = {
    _BAD_PEER_AS: "bad peer AS",
    (2, 3): "bad BGP identifier",
    (2, 6): "unacceptable hold time",
    (2, 7): "unsupported capability",
    (6, 1): "too many prefixes",
    (6, 2): "administrative shutdown",
    (6, 3): "peer deconfigured",
    (6, 4): "administrative reset",
    (6, 5): "connection rejected",
    (6, 6): "configuration change",
}
_AS_MISMATCH = re.compile(r"as number mismatch expected \d+, received (\d+)")


class Ending(NamedTuple):
    """`has_wrong_as`: this host has refused the neighbour's AS. Only GoBGP 3 logs that `asn`."""

    reason: str
    has_wrong_as: bool = False
    asn: int = 0


_BROKEN = Ending("the connection broke")


def endings_in(lines: Iterable[str]) -> Iterator[tuple[str, Ending]]:
    """Yield the neighbour and the reason of each ended session. No text of a neighbour is passed on."""
    notified = set()
    for line in lines:
        with suppress(ValueError, LookupError, TypeError):
            entry = json.loads(line)
            if entry["msg"] in ("sent notification", "received notification"):
                if (ending := _notification(entry)) is not None:
                    notified.add(entry["Key"])
                    yield entry["Key"], ending
            elif entry["Reason"] in ("read-failed", "write-failed") and entry["Key"] not in notified:
                yield entry["Key"], _BROKEN


def _notification(entry: dict[str, Any]) -> Ending | None:
    if "Code" not in entry:  # Before a session is established, GoBGP 3 logs only the text of its error.
        if mismatch := _AS_MISMATCH.search(str(entry["Data"])):
            return Ending("this host refused its AS", has_wrong_as=True, asn=int(mismatch[1]))
        return Ending(f"this host sent the notification {str(entry['Data'])[:80]!a}")
    code, subcode = int(entry["Code"]), int(entry["Subcode"])
    is_sent = entry["msg"].startswith("sent")
    if (code, subcode) == _COLLISION or (is_sent and code == _CEASE):
        return None
    name = _SUBCODES.get((code, subcode)) or _CODES.get(code, "unknown")
    reason = f"{'this host' if is_sent else 'it'} sent notification {code}/{subcode}, {name}"
    return Ending(reason, has_wrong_as=is_sent and (code, subcode) == _BAD_PEER_AS)
