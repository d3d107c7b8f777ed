import pytest
from hypothesis import given
from hypothesis import strategies as st

from plait.cluster import certificates, tokens
from plait.cluster.tokens import Token
from plait.model.checks import Invalid

BYTES = st.binary(min_size=32, max_size=32), st.binary(min_size=16, max_size=16)
ADDRESSES = st.ip_addresses().map(str).filter(lambda each: "%" not in each)


@given(*BYTES, st.lists(ADDRESSES, min_size=1, max_size=8), st.integers(1, 65535))
def test_a_token_is_read_as_it_was_printed(authority: bytes, secret: bytes, addresses, port: int) -> None:
    first, *others = addresses
    token = Token(certificates.base32(authority), certificates.base32(secret), first, port, tuple(others))
    assert tokens.parse(str(token)) == token
    # A terminal breaks the line, a mail adds spaces, a form writes capitals.
    text = str(token)
    assert tokens.parse(f"  {text[:50]}\n {text[50:].upper()} ") == token


@given(st.text())
def test_other_texts_are_refused_without_repeating_them(text: str) -> None:
    with pytest.raises(Invalid, match="create one with 'plait cluster token' on a manager"):
        tokens.parse(text)


@given(st.text("0123456789abcdef:._[]"))
def test_any_ending_is_read_or_refused_without_the_secret(ending: str) -> None:
    try:
        said = str(tokens.parse(f"{Token('a' * 52, 's' * 26, '192.0.2.1', 7950)}_{ending}").addresses)
    except Invalid as refusal:
        said = str(refusal)
    assert "s" * 26 not in said


def test_a_port_beyond_all_is_refused() -> None:
    token = str(Token("a" * 52, "b" * 26, "192.0.2.1", 7950))
    with pytest.raises(Invalid):
        tokens.parse(token.replace("7950", "79500"))
