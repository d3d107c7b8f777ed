"""The list of stores/ramcloud in a table that loses data while its clients stay connected."""

import pytest

from plait_ramcloud.library import Failed
from plait_ramcloud.table_list import TableList


class MemoryTable:
    """As `Table`. `before_write` runs once, while the next write is on its way."""

    def __init__(self):
        self.objects, self.version = {}, 0
        self.before_write = None

    def read(self, key):
        return self.objects.get(key, (b"", 0))

    def write(self, key, value, version=None):
        interruption, self.before_write = self.before_write, None
        if interruption:
            interruption()
        if version not in (None, self.read(key)[1]):
            return False
        self.version += 1
        self.objects[key] = value, self.version
        return True

    def remove(self, key):
        self.objects.pop(key, None)

    def snapshot(self):
        """Return a function that takes the table back to this moment."""
        objects, version = dict(self.objects), self.version
        return lambda: vars(self).update(objects=dict(objects), version=version)


@pytest.fixture
def table():
    return MemoryTable()


def appended(table, *entries):
    client = TableList(table)
    for entry in entries:
        client.append(entry)
    return client


def entries_of(table):
    return [entry for _, entry in TableList(table).read()]


def losing(table, kept):
    """Return a client that has read four entries, and a function that loses all but `kept` of them."""
    lose = table.snapshot()
    if kept is not None:
        appended(table, *[b"old"] * kept)
        lose = table.snapshot()
    client = appended(table, *[b"old"] * (4 - (kept or 0)))
    assert len(client.read()) == client.last() == 4
    return client, lose


LOSSES = pytest.mark.parametrize("kept", [None, 0, 2], ids=["the table", "all entries", "the newest"])


def test_the_slower_of_two_writers_takes_the_next_position(table):
    slow, fast = TableList(table), TableList(table)
    table.before_write = lambda: fast.append(b"fast")
    slow.append(b"slow")
    assert fast.read() == [(1, b"fast"), (2, b"slow")]


@LOSSES
@pytest.mark.parametrize("later", [0, 2, 4, 7])
def test_a_client_notices_a_loss_however_far_the_list_has_grown_since(table, kept, later):
    client, lose = losing(table, kept)
    lose()
    appended(table, *[b"new"] * later)
    assert client.read() == []  # A poll fails only with the next call of `last`.
    for call in (client.last, lambda: client.append(b"stale")):
        with pytest.raises(Failed, match="removed or replaced"):
            call()
    assert entries_of(table) == [b"old"] * (kept or 0) + [b"new"] * later


@LOSSES
def test_a_write_that_arrives_after_a_loss_fails_and_never_joins_the_list(table, kept):
    client, table.before_write = losing(table, kept)
    with pytest.raises(Failed, match="removed or replaced"):
        client.append(b"stale")
    appended(table, *[b"new"] * 7)
    assert entries_of(table) == [b"old"] * (kept or 0) + [b"new"] * 7


@pytest.mark.parametrize("call", [TableList.read, TableList.last, lambda client: client.append(b"more")])
def test_a_client_does_not_go_on_from_another_client_s_late_write(table, call):
    writer, table.before_write = losing(table, 2)
    other = TableList(table)
    other.read(), other.last()
    with pytest.raises(Failed):
        writer.append(b"stale")
    with pytest.raises(Failed, match="removed or replaced"):
        call(other)


def test_a_writer_replaces_no_entry_of_the_history_that_follows_a_loss(table):
    client = appended(table, b"kept")
    lose, read = table.snapshot(), table.read
    appended(table, b"lost")

    def read_after_a_loss(key):
        if key.endswith("/3"):
            del table.read
            lose()
            appended(table, b"new", b"new")
        return read(key)

    table.read = read_after_a_loss
    with pytest.raises(Failed, match="removed or replaced"):
        client.append(b"stale")
    assert entries_of(table) == [b"kept", b"new", b"new"]


def test_a_late_trim_does_not_reach_the_list_that_replaces_its_own(table):
    client, lose = losing(table, None)
    table.before_write = lambda: (lose(), appended(table, b"new"))
    client.trim(3)
    assert entries_of(table) == [b"new"]


@pytest.mark.parametrize("up_to", [2, 3])
def test_a_client_behind_the_floor_appends_at_the_end_and_can_not_read(table, up_to):
    lagging, client = TableList(table), appended(table, b"1", b"2", b"3")
    while client.trim(up_to):
        pass
    lagging.append(b"4")
    assert TableList(table).read() == [(3, b"3"), (4, b"4")][up_to - 2 :]
    assert client.last() == 4
    with pytest.raises(Failed, match="removed before it was read"):
        lagging.read()


def test_a_write_to_a_position_that_was_trimmed_meanwhile_fails_and_leaves_nothing(table):
    slow = TableList(table)
    table.before_write = lambda: appended(table, b"1", b"2").trim(1)
    with pytest.raises(Failed, match="removed while it was written"):
        slow.append(b"slow")
    assert not any(b"slow" in value for value, _ in table.objects.values())
