"""An open request ends with its token, and not with an outage of the store."""

import time
from pathlib import Path

import pytest
from msgspec.structs import replace

from plait.api.access import tokens
from plait.api.access.authentication import Authenticator
from plait.api.access.tokens import Caller, Role
from plait.api.problems import Unauthenticated, Unavailable
from plait.store.open import open_store


async def test_a_request_outlives_an_outage_that_begins_before_the_watch_has_its_token(
    tmp_path: Path,
) -> None:
    store = open_store(f"sqlite:///{tmp_path}/plait.db")
    token, text = await tokens.create(store, Caller("ana", Role.ADMIN, None))
    await store.close()
    gate = Authenticator(store, rate=10)
    with pytest.raises(Unavailable):
        await gate.admit(text, "192.0.2.1")
    with pytest.raises(Unauthenticated, match="expired"):
        await gate.outlive(replace(token, expires_at=time.time() + 0.05), text)
