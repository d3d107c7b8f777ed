"""Docker's bytes as lines, however they are cut into portions."""

import random
from contextlib import suppress

import pytest
from tests.support.log_hosts import ERR, OUT, frame, stamp

from plait.features.logs.decoder import LONGEST_LINE_BYTES, MAX_FRAME_BYTES, LogDecoder
from plait.wire.errors import MalformedMessage

PART_BYTES = 16384


@pytest.mark.parametrize("is_tty", [False, True])
@pytest.mark.parametrize("stamps", ["none", "kept", "dropped"])
@pytest.mark.parametrize("seed", range(3))
def test_each_stream_has_its_bytes_in_whole_lines(is_tty, stamps, seed):
    chance, wire, expected = random.Random(seed), b"", {"stdout": b"", "stderr": b""}
    texts = [b"", b"plain", "€".encode() * 50_000, b"\xff\x1b[0m", stamp(5) + b"has its own time"]
    for number in range(1, 13):
        stream, line = OUT if is_tty else chance.choice([OUT, ERR]), chance.choice(texts) + b"\n"
        line = line if number < 12 else b"unfinished \xe2"
        for at in range(0, len(line), PART_BYTES):
            part, time = line[at : at + PART_BYTES], stamp(number * 10**9) * (stamps != "none")
            wire += time + part if is_tty else frame(stream, time + part)
            expected["stdout" if stream == OUT else "stderr"] += time * (stamps == "kept") + part
    decoder = LogDecoder(is_tty=is_tty, has_stamps=stamps != "none", keeps_stamps=stamps == "kept")
    found = []
    while wire:
        size = chance.choice([1, 7, 30, PART_BYTES + 40, 1 << 16])
        found, wire = found + decoder.receive(wire[:size]), wire[size:]
    assert all(text.endswith("\n") or len(text) > PART_BYTES for _, text in found)
    found += decoder.finish()
    for name, data in expected.items():
        assert (
            "".join(text for stream, text in found if stream == name).encode(errors="surrogateescape") == data
        )
    assert (decoder.latest, decoder.error) == (
        "" if stamps == "none" else "1970-01-01T00:00:12.000000000Z",
        "",
    )


@pytest.mark.parametrize("cut", range(0, 33, 4))
def test_a_terminal_s_long_line_loses_a_timestamp_that_a_portion_cuts(cut):
    wire = (stamp(1) + b"x" * PART_BYTES) * 6
    decoder, at = LogDecoder(is_tty=True, has_stamps=True), len(wire) // 6 * 5 + cut
    texts = decoder.receive(wire[:at]) + decoder.receive(wire[at:]) + decoder.finish()
    assert "".join(text for _, text in texts) == "x" * 6 * PART_BYTES


@pytest.mark.parametrize("is_tty", [False, True])
def test_an_endless_line_is_passed_on_in_parts(is_tty):
    decoder, held = LogDecoder(is_tty=is_tty), 0
    for _ in range(100):
        part = b"x" * PART_BYTES
        held += len(part) - sum(
            len(text) for _, text in decoder.receive(part if is_tty else frame(OUT, part))
        )
        assert held <= LONGEST_LINE_BYTES


def test_docker_s_own_error_and_a_cut_frame_are_no_lines():
    failed, cut = LogDecoder(is_tty=False), LogDecoder(is_tty=False)
    assert (
        failed.receive(frame(3, b"Error grabbing logs: EOF\n")) + cut.receive(frame(OUT, b"abc\n")[:-1]) == []
    )
    assert (cut.finish(), failed.error, cut.error) == (
        [],
        "Error grabbing logs: EOF",
        "the log ends within a line",
    )


def test_a_frame_without_a_bound_is_refused_before_it_is_read():
    with pytest.raises(MalformedMessage):
        LogDecoder(is_tty=False).receive(frame(OUT, bytes(MAX_FRAME_BYTES + 1))[:8])


def test_damaged_bytes_raise_only_malformed_message():
    chance = random.Random(0)
    for _ in range(2000):
        wire = bytearray(frame(OUT, stamp(1) + "ü\n".encode()) * 3)
        wire[chance.randrange(len(wire))] = chance.randrange(256)
        decoder = LogDecoder(is_tty=chance.random() < 0.3, has_stamps=True)
        with suppress(MalformedMessage):
            assert all(text for _, text in decoder.receive(bytes(wire)) + decoder.finish())
