"""Matches, instructions, groups and meters in the syntax that ovs-ofctl prints and reads."""

from typing import Final

from plait.wire.errors import MalformedMessage
from plait.wire.openflow.action_text import actions_text, instructions_text
from plait.wire.openflow.decode import decode_buckets
from plait.wire.openflow.match_text import match_text
from plait.wire.openflow.mods import BAND, GroupMod, GroupType, MeterFlag
from plait.wire.openflow.multipart import GroupDesc
from plait.wire.openflow.ports import ANY, ANY_GROUP

__all__ = ["group_text", "instructions_text", "match_text", "meter_text"]

_METER_FLAGS: Final = {
    MeterFlag.KBPS: "kbps",
    MeterFlag.PACKETS_PER_S: "pktps",
    MeterFlag.BURST: "burst",
    MeterFlag.STATS: "stats",
}
_DROP: Final = 1
_GROUP_TYPES: Final = ("all", "select", "indirect", "ff")


def group_text(group: GroupDesc | GroupMod) -> str:
    """One group on one line. Raises MalformedMessage for bytes that are no buckets."""
    kind = _GROUP_TYPES[group.type] if group.type < len(_GROUP_TYPES) else str(group.type)
    fields = [f"group_id={group.group_id},type={kind}"]
    for weight, watch_port, watch_group, actions in decode_buckets(group.buckets):
        usual_weight = 1 if group.type == GroupType.SELECT else 0
        parts = [f"weight:{weight}"] if weight != usual_weight else []
        parts += [f"watch_port:{watch_port}"] if watch_port != ANY else []
        parts += [f"watch_group:{watch_group}"] if watch_group != ANY_GROUP else []
        parts.append(f"actions={actions_text(actions)}")
        fields.append(f"bucket={','.join(parts)}")
    return ",".join(fields)


def meter_text(number: int, flags: int, bands: bytes) -> str:
    """One meter on one line. Raises MalformedMessage for bytes that are no bands."""
    if len(bands) % BAND.size:
        raise MalformedMessage("band", 0, f"{len(bands)} bytes are no multiple of {BAND.size}")
    fields = [f"meter={number}", *(name for flag, name in _METER_FLAGS.items() if flags & flag)]
    for kind, _, rate, burst in BAND.iter_unpack(bands):
        burst_size = f" burst_size={burst}" if flags & MeterFlag.BURST else ""
        fields.append(f"band=type={'drop' if kind == _DROP else kind} rate={rate}{burst_size}")
    return " ".join(fields)
