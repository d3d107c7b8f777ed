"""A store with its server, and the steps that the tests of the web UI share."""

from contextlib import ExitStack, contextmanager

from tests.support import scenery
from tests.support.daemons.api import api_server

from plait.api.access import tokens
from plait.intent import Intent
from plait.lab.frontend import Frontend
from plait.model.entities import PortState
from plait.store.open import open_store

MARKUP = "<img src=x onerror=alert(1)> =1+1 &amp;"


class Site:
    """A store and its server."""

    def __init__(self, url, folder, *, has_tls=False):
        self._place = (url, folder) if has_tls else (url, folder, "--no-tls")
        self._frontend = Frontend(lambda: open_store(url))
        self._serving = ExitStack()
        self.token = self.new_token("operator")
        self.start_server()

    def start_server(self, *options):
        self.server = self._serving.enter_context(api_server(*self._place, *options))

    def stop_server(self):
        self._serving.close()

    @contextmanager
    def without_server(self):
        """Stop the server, and start it again at the same port after the block."""
        self.stop_server()
        try:
            yield
        finally:
            self.start_server(f"--listen={self.server.url.partition('//')[2]}")

    def close(self):
        self.stop_server()
        self._frontend.close()

    def call(self, function, *arguments, **options):
        """Call a function of the store."""
        return self._frontend.run(lambda intent: function(intent.store, *arguments, **options))

    def shop(self, work):
        return self.call(lambda store: work(Intent(store, project="shop")))

    def port(self, name):
        return self.shop(lambda shop: shop.ports.get(name))

    def new_token(self, name, project=None):
        return self.call(tokens.create, tokens.Caller(name, tokens.Role.READER, project))[1]

    @contextmanager
    def failing(self, name, reason="its device is gone"):
        self.call(scenery.report, [self.port(name)], PortState.ERROR, reason)
        try:
            yield
        finally:
            self.call(scenery.report, [self.port(name)], PortState.UP)


def set_hidden(page, is_hidden):
    """A headless browser hides no tab by itself."""
    hide = """value => {
        Object.defineProperty(document, 'hidden', {value, configurable: true});
        document.dispatchEvent(new Event('visibilitychange'));
    }"""
    page.evaluate(hide, is_hidden)


def overflows(page, selector):
    return page.locator(selector).evaluate("box => box.scrollWidth > box.clientWidth")


@contextmanager
def on_a_phone(page):
    size = page.viewport_size
    page.set_viewport_size({"width": 360, "height": 740})
    try:
        yield
    finally:
        page.set_viewport_size(size)


_CONFUSIONS = """() => {
    const origin = document.querySelector(".canvas svg").getBoundingClientRect();
    const lines = [...document.querySelectorAll(".line")].map((line) => {
        const path = line.lastElementChild;
        const length = path.getTotalLength() / 2;
        const points = Array.from({length}, (_, at) => path.getPointAtLength(2 * at));
        return {key: line.dataset.key, points};
    });
    const found = [];
    for (const {key, points} of lines) {
        if (points.some(({y}) => y < 0 || y > origin.height)) found.push(`${key} leaves the picture`);
        for (const other of lines.filter((each) => each.key < key)) {
            const isShared = (a) => other.points.some((b) => Math.hypot(a.x - b.x, a.y - b.y) < 2);
            const isMerged = points.filter(isShared).length > 15 || isShared(points.at(-1));
            if (isMerged) found.push(`${key} merges with ${other.key}`);
        }
        for (const above of document.querySelectorAll(".box, .edge:not(.hidden)")) {
            const {left, right, top, bottom} = above.getBoundingClientRect();
            const isBelow = ({x, y}) =>
                left < x + origin.x && x + origin.x < right && top < y + origin.y && y + origin.y < bottom;
            if (above.dataset.key !== key && points.some(isBelow)) found.push(`${above.title} covers ${key}`);
        }
    }
    return found;
}"""


def confusions(page):
    """Return where the browser has drawn two lines as one, or a line below a box or another's label."""
    return page.evaluate(_CONFUSIONS)
