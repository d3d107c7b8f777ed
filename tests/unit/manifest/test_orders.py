"""The stages in which objects are created and deleted."""

import pytest

from plait.features.mirrors.manifest import MirrorObject
from plait.manifest.kinds.external import FloatingObject, PublishedObject
from plait.manifest.kinds.objects import ManifestObject
from plait.manifest.plan.orders import Stage, orders


@pytest.mark.parametrize(
    "thing",
    [
        FloatingObject(name="a", network="office"),
        PublishedObject(name="a", number="80", port="web-1"),
        MirrorObject(name="a", ports=("web-1",), to="ids"),
    ],
    ids=lambda thing: thing.kind,
)
def test_an_object_that_exposes_traffic_is_created_last_and_deleted_first(thing: ManifestObject) -> None:
    def stages(actual: list[ManifestObject], wanted: list[ManifestObject]) -> set[Stage]:
        found = orders(*({each.key: each for each in objects} for objects in (actual, wanted)))
        return {stage for order in found for stage, steps in order.items() if steps}

    assert stages([], [thing]) == {Stage.EXPOSE}
    assert stages([thing], []) == {Stage.HIDE}
