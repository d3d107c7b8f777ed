"""A real Chromium, which fails a test by any script error, breach of its policy, or foreign request."""

import shutil
from pathlib import Path
from urllib.parse import urlencode

import pytest
from playwright.sync_api import expect, sync_playwright

PATIENCE_MS = 60_000


def pytest_collection_modifyitems(items):
    """One process runs all tests of a file, which share a browser and a server."""
    for item in items:
        if item.path.parent == Path(__file__).parent:
            item.add_marker(pytest.mark.xdist_group(item.path.name))


@pytest.fixture(scope="module")
def browser():
    """Playwright occupies the thread's event loop, so it must end before the tests of other files."""
    if (chromium := shutil.which("chromium")) is None:
        pytest.skip("chromium is not installed: apt-get install chromium")
    expect.set_options(timeout=PATIENCE_MS)
    with sync_playwright() as playwright:
        # No name resolves, so the browser's own services reach nothing.
        offline = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
        yield playwright.chromium.launch(executable_path=chromium, args=[offline])


class Tab:
    """One tab for all tests of a file: a new one costs more than most tests."""

    def __init__(self, browser, **options):
        self.faults = []
        size = {"width": 1440, "height": 900}
        self.page = page = browser.new_page(viewport=size, ignore_https_errors=True, **options)
        page.set_default_timeout(PATIENCE_MS)
        page.on("pageerror", lambda error: self.faults.append(error.stack))
        page.on("console", lambda line: "Content Security" in line.text and self.faults.append(line.text))
        page.on("request", lambda sent: "//127.0.0.1:" in sent.url or self.faults.append(sent.url))

    def visit(self, server, **address):
        """Open the page with these fields behind `#`."""
        self.page.goto(f"{server.url}/#{urlencode(address)}")
        self.page.wait_for_function(
            "() => !location.hash.includes('token') && document.querySelector('main')"
        )
        return self.page


@pytest.fixture(scope="module")
def tab(browser):
    return Tab(browser)


@pytest.fixture
def visit(tab):
    tab.faults.clear()
    yield tab.visit
    assert tab.faults == []
