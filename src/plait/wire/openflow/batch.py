"""Modifications sent together, and the errors that they cause: one bundle, or one after the other.

    bundle:  OPEN, ADD*, COMMIT, BARRIER --reply--> done
    plain:   mod*, BARRIER --reply--> done

Rule 1: a barrier closes what was sent; only after its reply is it known that no error will come.
Rule 2: everything is sent at once, so a change costs one answer of the switch. It commits a bundle without
the messages that it refused as they came; if it refuses one when committing, nothing is done.
Rule 3: a modification that does not fit into an OpenFlow message is an error like one that the switch
refuses. It is not sent, and the others are.

A batch owns a block of xids: the first for OPEN, one for each modification, then COMMIT and the barrier. This
is how an error names the modification that caused it.
"""

from collections.abc import Sequence
from struct import error as StructError  # noqa: N812 - a class of that name
from typing import Final

import msgspec

from plait.wire.openflow.bundle import BundleControl, BundleStep, bundle_add
from plait.wire.openflow.framing import MessageType, frame
from plait.wire.openflow.messages import OpenFlowError
from plait.wire.openflow.mods import Mod

STEPS: Final = 3
"""How many xids a batch needs beside those of its modifications."""


class ModError(msgspec.Struct, frozen=True):
    """The switch refused `mods[index]`; `index` is None when it refused the bundle as a whole.

    `text` is the name of the error, like OFPBAC_BAD_OUT_GROUP, or the reason why it can't be encoded.
    """

    index: int | None
    text: str


class BatchDone(msgspec.Struct, frozen=True):
    """A batch is finished. Without errors everything was carried out.

    With errors, what they don't name was carried out as well, or nothing of the bundle was.
    """

    handle: int
    errors: tuple[ModError, ...]


class Batch:
    """One batch; `bundle_id` is None for modifications that are sent plainly."""

    def __init__(self, mods: Sequence[Mod], first_xid: int, bundle_id: int | None) -> None:
        self.handle = first_xid
        self._mods = mods
        self._bundle_id = bundle_id
        self._commit = first_xid + len(mods) + 1
        self._errors: dict[int, str] = {}

    def start(self) -> bytes:
        """Return all that is to be sent; what can't be encoded is left out, and counts as refused."""
        out: list[bytes] = []
        bundle_id = self._bundle_id
        if bundle_id is not None:
            out.append(BundleControl(bundle_id, BundleStep.OPEN_REQUEST).encode(self.handle))
        for xid, mod in enumerate(self._mods, self.handle + 1):
            try:
                message = mod.encode(xid)
                out.append(message if bundle_id is None else bundle_add(bundle_id, xid, message))
            except (StructError, ValueError, OverflowError) as error:
                self._errors[xid] = f"it can't be encoded: {error}"
        if bundle_id is not None:
            out.append(BundleControl(bundle_id, BundleStep.COMMIT_REQUEST).encode(self._commit))
        out.append(frame(MessageType.BARRIER_REQUEST, self._commit + 1))
        return b"".join(out)

    def owns(self, xid: int) -> bool:
        """Whether a message of this batch was sent under `xid`."""
        return 0 <= xid - self.handle < len(self._mods) + STEPS

    def refused(self, xid: int, error: OpenFlowError) -> None:
        """The switch answered a message of this batch by an error; the first one counts."""
        self._errors.setdefault(xid, error.text)

    def result(self) -> BatchDone:
        """The errors, by modification.

        An error of the bundle itself is returned only if no modification explains it, and only the first one.
        """
        whole: list[ModError] = []
        single: list[ModError] = []
        opened = self.handle not in self._errors
        for xid, text in sorted(self._errors.items()):
            index = xid - self.handle - 1
            if opened and 0 <= index < len(self._mods):
                single.append(ModError(index, text))
            elif index < 0 or index >= len(self._mods):
                whole.append(ModError(None, text))
        return BatchDone(self.handle, tuple(single or whole[:1]))
