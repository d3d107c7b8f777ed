"""Whether a command and an agent mean the same store."""

import pytest

from plait.store.url import is_same_store


@pytest.mark.parametrize(
    ("one", "other", "is_same"),
    [
        ("etcds://a:2379,b:2379?cert=host.crt", "etcds://root:***@b:2379/?cert=root.crt", True),
        ("etcd://a:2379", "etcd://a:2380", False),
        ("postgresql://a/one", "postgresql://a/other", False),
        ("redis://a?sentinel=one", "redis://a?sentinel=other", False),
        ("etcd://[", "etcd://a", False),
    ],
)
def test_urls_name_one_store_if_they_share_a_server_and_a_database(
    one: str, other: str, is_same: bool
) -> None:
    assert is_same_store(one, other) is is_same
