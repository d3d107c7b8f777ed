import pytest
from hypothesis import given
from hypothesis import strategies as st

from plait.cluster.admission import tokens
from plait.cluster.admission.tokens import Token
from plait.cluster.pki import certificates
from plait.model.checks import Invalid

BYTES = st.binary(min_size=32, max_size=32), st.binary(min_size=16, max_size=16)
ADDRESSES = st.ip_addresses().map(str).filter(lambda each: "%" not in each)
TOKEN = Token("a" * 52, "b" * 26, "2001:db8::1", 7950, ("192.0.2.1",))
_TEXT = str(TOKEN)
SPELLINGS = (
    f"plait cluster join {_TEXT}",
    f"$ sudo plait cluster join {_TEXT}\r\n",
    f"`{_TEXT}`",
    f"\N{LEFT DOUBLE QUOTATION MARK}{_TEXT}\N{RIGHT DOUBLE QUOTATION MARK}.",
    f"<{_TEXT.upper()}>",
    f"> plait cluster join\n> {_TEXT[:70]}\n> {_TEXT[70:]}",
    f"{_TEXT[:30]} \\\n{_TEXT[30:90]}\N{ZERO WIDTH SPACE}\N{NO-BREAK SPACE}{_TEXT[90:]}",
)
"""The token as it arrives by a terminal, a chat or an email."""
NO_TOKENS = (
    "TOKEN",
    _TEXT[:80],
    _TEXT[:-2],
    _TEXT.replace("aa", "a", 1),
    _TEXT.replace("7950", "79500"),
    _TEXT.replace("7950", "0"),
    f"{_TEXT} {_TEXT}",
    f"h2 {_TEXT}",
    f"{_TEXT} h2",
)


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


@pytest.mark.parametrize("text", SPELLINGS)
def test_a_token_is_read_as_it_was_pasted(text: str) -> None:
    assert tokens.parse(text) == TOKEN


@pytest.mark.parametrize("text", NO_TOKENS)
def test_a_damaged_token_or_a_further_word_is_refused(text: str) -> None:
    with pytest.raises(Invalid):
        tokens.parse(text)
