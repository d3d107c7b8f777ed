import ctypes
from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from tests.net.conftest import CLONE_NEWNET
from tests.net.kernel_fast_path.router import Router
from tests.support.privileges import skip_unless_privileged


@pytest.fixture
def has_tunnel() -> bool:
    return False


@pytest.fixture
def bare_router(has_tunnel: bool) -> Iterator[Router]:
    """The test's thread is in the router's namespace."""
    skip_unless_privileged()
    libc = ctypes.CDLL(None)
    with open("/proc/thread-self/ns/net") as home, ExitStack() as stack:
        assert libc.unshare(CLONE_NEWNET) == 0
        stack.callback(libc.setns, home.fileno(), CLONE_NEWNET)
        yield Router(stack, has_tunnel=has_tunnel)


@pytest.fixture
def router(bare_router: Router) -> Router:
    bare_router.load()
    return bare_router
