"""The table of apps, and rules that hold for several of them."""

import re
from pathlib import Path

import plait.apps
from plait.apps.catalogue import APPS
from plait.apps.tracking import switch_flows
from plait.flows.pipeline import Table
from plait.flows.priority import EXPIRED_FRAGMENTS
from plait.model.view.lens import Lens
from plait.model.view.view import View


def test_no_two_apps_share_a_number() -> None:
    """By it `plait flows` and the counters know whose a flow on a switch is."""
    numbers = [app.number for app in APPS]
    assert len(set(numbers)) == len(numbers)


def test_every_table_behind_a_tracker_drops_expired_fragments() -> None:
    """Open vSwitch appends them to the next packet that passes a tracker, from whichever network."""
    source = "".join(file.read_text() for file in Path(plait.apps.__file__).parent.glob("*.py"))
    named = set(re.findall(r"\btable=Table\.(\w+)", source)) | set(
        re.findall(r"next_table = Table\.(\w+)", source)
    )
    behind = {Table[name] for name in named} - {Table.AFFINITY}  # `learn` names it, and no tracker.
    drops = {each.table for each in switch_flows(Lens(View("h1")), "") if each.priority == EXPIRED_FRAGMENTS}
    assert Table.UNTRACKED in behind
    assert behind <= drops
