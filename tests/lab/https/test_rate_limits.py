"""A CA's rate limits: Plait orders no certificate twice, and explains a refusal. Pebble has none."""

import json
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer

import pytest
from tests.lab.host_uplink.conftest import plait
from tests.lab.https.stage import Stage

from plait.lab.internet.ca import NAME
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until
from plait.net.devices.namespaces import inside

pytestmark = pytest.mark.slow

PORT = 14001
URL = f"https://{NAME}:{PORT}"
RETRY = "retry after 2100-01-02 03:04:05 UTC"
ANSWERS = {
    "/dir": (200, {"newNonce": f"{URL}/nonce", "newAccount": f"{URL}/account", "newOrder": f"{URL}/order"}),
    "/nonce": (200, {}),
    "/account": (201, {"status": "valid"}),
    "/order": (
        429,
        {
            "type": "urn:ietf:params:acme:error:rateLimited",
            "detail": "too many certificates (5) already issued for this exact set of identifiers in the "
            f"last 168h0m0s, {RETRY}: see "
            "https://letsencrypt.org/docs/rate-limits/#new-certificates-per-exact-set-of-identifiers",
        },
    ),
}


class ExhaustedCa(BaseHTTPRequestHandler):
    """Refuses each order in Let's Encrypt's words. Source: RFC 8555, section 6.6."""

    def do_GET(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, body = ANSWERS[self.path]
        self.send_response(status)
        self.send_header("Content-Type", "application/problem+json" if status == 429 else "application/json")
        self.send_header("Replay-Nonce", "bm9uY2U")
        self.send_header("Location", f"{URL}/account")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    do_HEAD = do_POST = do_GET  # noqa: N815


@contextmanager
def exhausted_ca(stage: Stage) -> Iterator[None]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(stage.ca.certificate, stage.ca.certificate.with_suffix(".key"))
    with inside(stage.lab.provider.far, lambda: ThreadingTCPServer((FAR_V4, PORT), ExhaustedCa)) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever).start()
        try:
            yield
        finally:
            server.shutdown()


def test_each_proxy_orders_a_name_once_however_often_it_is_deployed(lab, stage: Stage) -> None:
    name, before = stage.name(), stage.ca.issued()
    for release in range(3):
        stage.run(stage.network(), "app", f"plait.http={name},{name}/v{release}")
        for address in (stage.h1, stage.h2):
            stage.browser.soon(name, address)
        stage.clear("h2")
        stage.check_nothing_is_left()
    assert stage.ca.issued() - before == len(stage.proxies)


def test_a_refused_order_is_reported_with_its_time_and_another_ca_takes_over(lab, stage: Stage) -> None:
    name, proxy = stage.name(), stage.proxies["h2"]
    with exhausted_ca(stage):
        try:
            plait(proxy.host, "proxy", "setup", f"--ca={URL}/dir", f"--ca-file={stage.ca.certificate}")
            stage.run(stage.network(), "app", f"plait.http={name}")
            stage.wait_for_problem(f"host h2: {name} has no certificate", RETRY, "a restart does not help")
            stage.browser.soon(name, stage.h1)
            wait_until(
                lambda: "certificate-rate-limited" in plait(proxy.host, "http", "list"), "it is listed"
            )
        finally:
            proxy.set_up()
    stage.browser.soon(name, stage.h2)
