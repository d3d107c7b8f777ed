"""Records of the mesh hold what WireGuard takes, and nothing else."""

import pytest

from plait.model.checks import Invalid
from plait.model.messages import socket_text
from plait.model.underlay.mesh import MeshHost, endpoint

KEY = "xTIBA5rboUvnH4htodjb6e697QjLERt1NAB4mZqp8Dg="


@pytest.mark.parametrize("text", ["192.0.2.11:51820", "[2001:db8::1]:1"])
def test_an_endpoint_is_read_as_it_is_written(text: str) -> None:
    assert socket_text(*endpoint(text)) == text


NO_ENDPOINTS = (
    "",
    "a:1",
    "192.0.2.11",
    "192.0.2.11:0",
    "192.0.2.11:65536",
    "192.0.2.11:5182x",
    "[192.0.2.11]:51820",
    "2001:db8::1:51820",
    "[2001:db8::1%eth0]:51820",
    "0.0.0.0:51820",
    "224.0.0.1:51820",
)


@pytest.mark.parametrize("text", NO_ENDPOINTS)
def test_what_is_no_endpoint_is_refused(text: str) -> None:
    with pytest.raises(Invalid):
        endpoint(text)


@pytest.mark.parametrize(
    "wrong",
    [
        {"public_key": KEY[:-4]},
        {"public_key": KEY + "\n"},
        {"public_key": "remove"},
        {"address": "fd00::1"},
        {"address": "100.64.0.1/0"},
        {"name": "a/b"},
        {"endpoints": ("192.0.2.11:51820 remove",)},
    ],
)
def test_a_record_that_would_mislead_the_device_is_refused(wrong: dict[str, object]) -> None:
    right = {"name": "h1", "address": "100.64.0.1", "public_key": KEY}
    MeshHost(**right)  # type: ignore[arg-type]
    with pytest.raises(Invalid):
        MeshHost(**{**right, **wrong})  # type: ignore[arg-type]
