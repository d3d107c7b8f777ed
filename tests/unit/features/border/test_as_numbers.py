"""AS numbers as users write them."""

from contextlib import suppress

from hypothesis import given, settings
from hypothesis import strategies as st

from plait.features.border.model import parse_asn
from plait.model.checks import Invalid


@settings(derandomize=True, max_examples=30)
@given(st.integers(1, 2**32 - 2).filter(lambda asn: asn not in (23456, 65535)))
def test_all_spellings_mean_the_same_number(asn: int) -> None:
    assert {*map(parse_asn, (f"{asn}", f" as{asn}", f"AS {asn >> 16}.{asn & 0xFFFF}"))} == {asn}


@settings(derandomize=True, max_examples=50)
@given(st.text("0169.-aS ²\n"))
def test_any_text_is_a_valid_number_or_refused(text: str) -> None:
    with suppress(Invalid):
        assert 0 < parse_asn(text) < 2**32 - 1
