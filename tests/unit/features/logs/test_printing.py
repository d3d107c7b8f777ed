"""Events as the bytes that a terminal gets."""

import sys

from plait.features.logs.events import Text
from plait.features.logs.printing import LogPrinter, as_text, rows_of


def text(container, text, stream="stdout"):
    return Text(type="text", host="h1", container=container, stream=stream, text=text)


def printed(*events, **options):
    written = {"stdout": b"", "stderr": b""}
    printer = LogPrinter(
        lambda stream, data: written.update({stream: written[stream] + data}),
        **{"is_single": False, "has_prefix": True, "is_raw": False, **options},
    )
    for event in events:
        printer.print(event)
    printer.end_line()
    return written["stdout"], written["stderr"]


def test_control_characters_are_written_out_unless_the_user_wants_them():
    event = text("a", "\x1b]0;title\x07\x9b2J\rforged\u202e\udcff\tü\r\n")
    assert (
        printed(event, is_single=True)[0].decode() == "\\x1b]0;title\\x07\\x9b2J\\rforged\\u202e\\xff\tü\r\n"
    )
    assert printed(event, is_single=True, is_raw=True)[0] == event["text"].encode(errors="surrogateescape")
    assert printed(text("a\x1b[2J", "\x1b[2J\n"))[0] == b"a\\x1b[2J@h1 | \\x1b[2J\n"


def test_no_character_reaches_the_terminal_unless_it_is_visible():
    everything = "".join(map(chr, (*range(0xE100), *range(0xE0000, 0xE0100), sys.maxunicode)))
    assert as_text(everything).replace("\t", "").replace("\n", "").isprintable()


def test_one_container_keeps_its_streams_apart():
    events = text("a", "out\n"), text("a", "err\n", "stderr"), text("a", "end")
    assert printed(*events, is_single=True) == (b"out\nend", b"err\n")


def test_no_line_of_several_containers_lacks_its_name_or_has_another_s_text():
    events = text("api", "1\n2\nlo"), text("api", "ng"), text("db", "3\n", "stderr"), text("api", "er")
    assert printed(*events) == (b"api@h1 | 1\napi@h1 | 2\napi@h1 | long\ndb@h1  | 3\napi@h1 | er\n", b"")
    assert printed(*events, has_prefix=False) == (b"1\n2\nlong\n3\ner\n", b"")


def test_the_prefixes_have_one_width_from_the_first_line_on():
    assert printed(text("db", "1\n"), containers=["db@h1", "cache@h1"])[0] == b"db@h1    | 1\n"


def test_programs_get_an_object_for_each_line():
    rows = rows_of(text("a", "goes on\n2027-01-02T12:00:00.000000001Z \x1b b\n"), has_timestamps=True)
    assert [(row["time"], row["text"]) for row in rows] == [
        (None, "goes on\n"),
        ("2027-01-02T12:00:00.000000001Z", "\x1b b\n"),
    ]
