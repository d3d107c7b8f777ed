"""A recovery on a confined host makes it the manager, and its copy may be forged. So root has to consent."""

from collections.abc import Sequence

from plait.cluster.admission.join_protocol import NotAdmitted
from plait.cluster.recovery.standby import Copy
from plait.cluster.services import MachineError
from plait.model.cluster.membership import Admission, Recovery


def confined_source(members: Sequence[Admission], copy: Copy, host: str) -> str:
    """Return the confined host that recovers, or that has written the copy; "" if there is none."""
    return next((m.host for m in members if m.is_confined and m.host in (host, copy.origin.host)), "")


def prefer_unconfined(members: Sequence[Admission], source: str) -> None:
    """Raise MachineError if a host that the cluster trusts may have survived."""
    if source and (others := [m.host for m in members if not m.is_confined and not m.is_manager]):
        raise MachineError(
            f"host {source} is confined, so its copy may be forged: recover on {min(others)} from that "
            "host's own copy, or use --force if all unconfined hosts are lost"
        )


def check_consent(
    members: Sequence[Admission], recovery: Recovery, *, host: str, address: str, trusted: str | None
) -> None:
    """Raise NotAdmitted unless `host` may follow the new CA at `address`. `members`: those of its own copy.

    A manager can lie about its name and its past, but not about the address at which it has answered.
    """
    at_address = [member for member in members if member.address == address]
    suspects = {member.host for member in at_address or members if member.is_confined}
    suspects = suspects - {host} or {recovery.confined} - {host, ""}
    if suspects and trusted not in suspects:
        raise NotAdmitted(
            f"the store at {address} {'comes' if recovery.confined else 'may come'} from the confined host "
            f"{' or '.join(sorted(suspects))}, which could have forged any rule: if you accept that, add "
            f"--trust {min(suspects)}"
        )
