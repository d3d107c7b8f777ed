"""The requests for each kind of receiver, and their delivery to servers on loopback."""

import html
import json
import logging
import random
import socket
import ssl
import subprocess
from contextlib import suppress
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import h11
import pytest
from tests.support.ports import free_port
from tests.support.receiver import SECRET, Receiver

from plait.features.alerts import webhook
from plait.features.alerts.messages import HEARTBEAT, Notification, format_of, notification_of, request_of
from plait.features.alerts.model import Format, Incident, Stage
from plait.features.alerts.webhook import Undelivered
from plait.lab.waiting import wait_until
from plait.model.checks import Invalid
from plait.model.entities import Problem

NAME = '<!channel> @everyone ``` *b* [a](b) :x: &lt; "ü" {{.x}}'


def notification(count: int = 1) -> Notification:
    problem = Problem(kind="port", name=NAME, code="port-down", text="down\r\nENDED all", remedy="start it")
    return notification_of("h1", [Incident(problem=problem, started=1e9, due=Stage.START)] * count)


@pytest.mark.parametrize("count", [1, 100])
def test_names_stay_text_and_each_message_fits_its_receiver(count: int) -> None:
    requests = {format: request_of(notification(count), format) for format in Format}
    line = f"ERROR port {NAME}: down  ENDED all. Remedy: start it"
    assert [row["object"] for row in json.loads(requests["json"].body)["started"]] == [NAME] * count

    ntfy = requests["ntfy"].body
    assert ntfy.decode().startswith(line)
    assert len(ntfy) < 4096
    assert ntfy.endswith(b"more: see 'plait problem history'") == (count > 1)

    slack = json.loads(requests["slack"].body)["blocks"][0]["text"]
    assert (slack["type"], slack["emoji"]) == ("plain_text", False)
    assert b"<" not in requests["slack"].body
    assert line in html.unescape(slack["text"])
    assert len(slack["text"]) <= 3000

    discord = json.loads(requests["discord"].body)
    _, block, after = discord["content"].split("```")
    assert line.replace("`", "'") in block
    assert (after, discord["allowed_mentions"]) == ("", {"parse": []})
    assert len(discord["content"]) <= 2000


def test_the_format_follows_from_the_host() -> None:
    hosts = ("NTFY.sh", "ntfy.example.com", "hooks.slack.com", "discord.com", "notdiscord.com")
    assert [format_of(f"https://{host}/x") for host in hosts] == ["ntfy", "ntfy", "slack", "discord", "json"]


def test_any_text_is_a_url_with_a_valid_request_or_is_refused_without_a_quote() -> None:
    pieces, draw, valid = [*":/@[]?%#. \n0ü\udcff℀", "::1", "a" * 70, "99999", SECRET], random.Random(1), 0
    for _ in range(1000):
        text = "".join(draw.choices(pieces, k=draw.randrange(6)))
        assert 0 <= webhook.retry_after_s(text, 0) <= webhook.MAX_RETRY_AFTER_S
        refusal = ""
        try:
            url = webhook.parse(f"https://{text}")
            headers = {"Host": webhook._authority(url), **webhook._headers(url, HEARTBEAT)}
            h11.Request(method="GET", target=webhook._target(url, HEARTBEAT), headers=[*headers.items()])
        except Invalid as error:
            refusal = str(error)
        valid += not refusal
        assert SECRET not in refusal
    assert 50 < valid < 950


def test_retry_after_has_seconds_or_a_date() -> None:
    headers = ("7", "1.5", "Thu, 01 Jan 1970 00:02:00 GMT", "nan", "-1", "")
    assert [webhook.retry_after_s(header, 20) for header in headers] == [7, 1.5, 100, 0, 0, 0]


async def test_a_request_has_the_credentials_and_the_query_of_its_url() -> None:
    with Receiver().serving() as receiver:
        url = receiver.url.replace("//", "//me:p%40ss@") + "?thread_id=1"
        await webhook.send(url, request_of(notification(), Format.DISCORD))
    (request,) = receiver.requests
    assert request.target == f"/{SECRET}?thread_id=1&wait=true"
    assert request.headers["Authorization"] == "Basic bWU6cEBzcw=="


async def test_a_url_is_sent_as_written_and_not_logged(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    with Receiver().serving() as receiver:
        await webhook.send(f"{receiver.url}/../a%2fb//ü?x=[1]|", HEARTBEAT)
    (request,) = receiver.requests
    assert request.target == f"/{SECRET}/../a%2fb//%C3%BC?x=[1]%7C"
    assert sorted(request.headers) == ["Connection", "Host", "User-Agent"]
    assert SECRET not in caplog.text


@pytest.mark.parametrize("status", [302, 429, 500])
async def test_a_refusal_has_only_the_status_and_the_pause(status: int) -> None:
    with Receiver().serving() as receiver:
        receiver.answer = status, {"Retry-After": "30", "Location": receiver.url}
        with pytest.raises(Undelivered, match=f"^HTTP status {status}$") as refusal:
            await webhook.send(receiver.url, HEARTBEAT)
    assert (refusal.value.retry_after_s, len(receiver.requests)) == (30, 1)


async def test_a_receiver_that_is_down_or_silent_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{server.getsockname()[1]}/{SECRET}"
        with pytest.raises(Undelivered, match=r"^connection refused$"):
            await webhook.send(url, HEARTBEAT)
        server.listen()
        monkeypatch.setattr(webhook, "TIMEOUT_S", 0.01)
        with pytest.raises(Undelivered, match="no response within"):
            await webhook.send(url, HEARTBEAT)


@pytest.mark.ci
async def test_https_needs_a_certificate_that_the_system_trusts(tmp_path: Path, monkeypatch) -> None:
    create = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=x -addext subjectAltName=IP:127.0.0.1"
    subprocess.run([*create.split(), "-keyout", "key", "-out", "crt"], cwd=tmp_path, check=True)
    tls, receiver = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), Receiver()
    tls.load_cert_chain(tmp_path / "crt", tmp_path / "key")
    receiver.socket = tls.wrap_socket(receiver.socket, server_side=True)
    url = receiver.url.replace("http", "https")
    with receiver.serving():
        with pytest.raises(Undelivered, match="unknown CA"):
            await webhook.send(url, HEARTBEAT)
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "crt"))
        await webhook.send(url, HEARTBEAT)
    assert len(receiver.requests) == 1


@pytest.mark.slow
async def test_ntfy_shows_each_message_as_text_and_its_limit_is_a_refusal(tmp_path: Path) -> None:
    unpack = Path(__file__).parents[4] / "scripts/unpack"
    root = subprocess.check_output([unpack, "trixie", "ntfy"], text=True).strip()
    address = f"127.0.0.1:{free_port()}"
    (tmp_path / "yml").write_text(f"listen-http: {address}\nvisitor-message-daily-limit: 2\n")

    def get(path: str) -> list[dict]:
        with suppress(OSError), build_opener(ProxyHandler({})).open(f"http://{address}/{path}") as response:
            return [json.loads(line) for line in response]
        return []

    requests = [request_of(notification(count), Format.NTFY) for count in (1, 100)]
    with subprocess.Popen([f"{root}/usr/bin/ntfy", "serve", "--config", tmp_path / "yml"]) as server:
        try:
            wait_until(lambda: get("v1/health"), "ntfy serves")
            for request in requests:
                await webhook.send(f"http://{address}/{SECRET}", request)
            shown = get(f"{SECRET}/json?poll=1")
            with pytest.raises(Undelivered, match="429"):
                await webhook.send(f"http://{address}/{SECRET}", requests[0])
        finally:
            server.terminate()
    assert [message["message"].encode() for message in shown] == [request.body for request in requests]
    assert (shown[0]["title"], shown[0]["priority"]) == ("Plait: 1 problem started", 4)
    assert not {"attachment", "content_type"} & {*shown[0], *shown[1]}
