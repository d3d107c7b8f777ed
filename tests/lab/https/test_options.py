"""The options of sites, each with a real Caddy. `make proxies` repeats it with a current one."""

import json
import socket
import ssl
import subprocess
import sys
from base64 import b64encode
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from tests.lab.devices import laptop
from tests.lab.host_uplink.conftest import plait
from tests.lab.host_uplink.servers import is_silent
from tests.lab.https.stage import Stage

from plait.features.https.caddyfile import installed_version
from plait.lab.image import PAGE
from plait.lab.outside import FAR_V4, FAR_V6
from plait.lab.switch import run
from plait.lab.waiting import wait_until
from plait.net.devices.namespaces import inside

pytestmark = pytest.mark.slow

USER = "ana:$2a$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW"
GRPC_SERVER = """
import sys, grpc, concurrent.futures
server = grpc.server(concurrent.futures.ThreadPoolExecutor(2))
echo = grpc.stream_stream_rpc_method_handler(lambda calls, _: (sys.argv[1].encode() + each for each in calls))
server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("Shop", {"Echo": echo})])
server.add_insecure_port("0.0.0.0:9000")
server.start()
server.wait_for_termination()
"""
GRPC_CLIENT = """
import sys, grpc
name, address, root = sys.argv[1:]
options = ("grpc.ssl_target_name_override", name), ("grpc.enable_http_proxy", 0)
trust = grpc.ssl_channel_credentials(open(root, "rb").read())
channel = grpc.secure_channel(f"{address}:443", trust, options)
for _ in range(40):
    print(b"".join(channel.stream_stream("/Shop/Echo")(iter([b"1", b"2"]), timeout=20)).decode())
"""


def login(password: str) -> dict[str, str]:
    return {"Authorization": f"Basic {b64encode(f'ana:{password}'.encode()).decode()}"}


def shown(stage: Stage, name: str) -> dict:
    return json.loads(plait(stage.lab.host("h1"), "http", "show", name, "-o", "json"))


def wait_for_status(stage: Stage, name: str, status: int, path: str = "/") -> None:
    def answers() -> bool:
        print(answer := stage.browser.request(name, stage.h1, path))
        return answer.status == status

    wait_until(answers, f"{name}{path} answers {status}", timeout_s=40, every_s=0.2)


def self_signed(
    folder: Path, name: str, kind: str = "ec -pkeyopt ec_paramgen_curve:P-256"
) -> tuple[Path, Path]:
    chain, key = folder / "chain.pem", folder / "key.pem"
    request = f"openssl req -x509 -newkey {kind} -nodes -days 90"
    names = "-subj", f"/CN={folder.name}", "-addext", f"subjectAltName=DNS:{name}"
    run((*request.split(), *names, "-keyout", str(key), "-out", str(chain)))
    return chain, key


@contextmanager
def running(namespace: str, *command: str) -> Iterator[None]:
    with inside(namespace, lambda: subprocess.Popen(command)) as process:
        try:
            yield
        finally:
            process.terminate()


def test_paths_reach_their_own_containers_and_www_redirects(stage: Stage) -> None:
    name, www, web = stage.name(), stage.name(), stage.network()
    stage.run(web, "web", f"plait.http={name}", f"plait.http.redirects={www}", port=None)
    stage.run(web, "api", f"plait.http={name}:8000/api", port=None)
    stage.run(web, "v2", f"plait.http={name}/api/v2.0/", "plait.http.strip=true", port=None)

    def served(path: str) -> tuple[str, str]:
        seen = json.loads(stage.browser.soon(name, stage.h1, path))
        return seen["server"], seen["path"]

    with stage.application("web"), stage.application("api", port=8000), stage.application("v2"):
        wait_until(
            lambda: served("/api/v2.0/a?b=1") == ("v2", "/a?b=1"), "the last path is served", timeout_s=40
        )
        assert [served(path)[0] for path in ("/", "/apiary", "/api", "/API/x")] == [
            "web",
            "web",
            "api",
            "api",
        ]
        assert served("/api/x") == ("api", "/api/x")
        wait_for_status(stage, www, 308)
        assert stage.browser.request(www, stage.h1, "/a?b=1").location == f"https://{name}/a?b=1"
        stage.wait_until_well()


def test_a_site_admits_only_its_addresses_and_users(lab, stage: Stage) -> None:
    name, unset, web, by_v6 = stage.name(), stage.name(), stage.network(), lab.settings.public_v6(1)
    stage.run(web, "app", f"plait.http={name}", f"plait.http.allow={FAR_V4}", f"plait.http.users={USER}")
    wait_for_status(stage, name, 401)
    assert stage.browser.request(name, stage.h1, headers=login("wrong")).status == 401
    assert stage.browser.request(name, stage.h1, headers=login("secret")).body == PAGE.decode()
    forged = login("secret") | {"X-Forwarded-For": FAR_V4}
    assert stage.browser.request(name, by_v6, headers=forged).status == 403
    assert shown(stage, name)["users"] == ["ana"]
    stage.run(web, "unlabelled", f"plait.http={name}")
    stage.run(web, "unset", f"plait.http={unset}", "plait.http.users=")
    stage.wait_for_problem("label plait.http.users is empty")
    assert stage.browser.request(name, stage.h1).status == 401
    assert stage.browser.request(unset, stage.h1).status == 0
    stage.engines["h2"].docker("rm", "--force", "app")
    wait_for_status(stage, name, 200)


def test_a_site_for_devices_answers_only_through_the_tunnel(lab, stage: Stage) -> None:
    name, other, web = stage.name(), stage.name(), stage.network()
    stage.run(web, "app", f"plait.http={name}", "plait.http.allow=devices")
    stage.run(stage.network(), "other", f"plait.http={other}", "plait.http.allow=devices")
    config = laptop.plait(lab, f"device add ana --network {web}").stdout
    try:
        ana, curl = laptop.Laptop(lab).up(config), f"curl -sL -m 5 --noproxy '*' --cacert {stage.ca.root}"
        for site in (name, other):
            wait_for_status(stage, site, 403)
        stage.wait_until_well()
        wait_until(
            lambda: ana.run(f"{curl} http://{name} || true").strip() == PAGE.decode().strip(),
            "ana is served",
            timeout_s=30,
        )
        proxies = {line.split()[0] for line in ana.run(f"getent ahostsv4 {name}").splitlines()}
        assert len(proxies) == 2
        for proxy in proxies:
            ask = f"{curl} -o /dev/null -w '%{{http_code}}' --connect-to ::{proxy}: https://"
            assert [ana.run(ask + site) for site in (name, other)] == ["200", "403"]
            assert is_silent(stage.engines["h2"].namespaces()["app"], proxy, 443)
    finally:
        laptop.plait(lab, "device delete ana")


def test_a_browser_keeps_its_backend_at_every_proxy_until_that_is_gone(stage: Stage) -> None:
    name, web = stage.name(), stage.network()

    def servers(cookie: str = "", address: str = stage.h1) -> set[str]:
        answers = (stage.browser.request(name, address, headers={"Cookie": cookie}) for _ in range(15))
        return {json.loads(answer.body)["server"] if answer.status == 200 else "" for answer in answers}

    with ExitStack() as stack:
        cookie = ""
        for server in ("one", "two", "three"):
            stage.run(web, server, f"plait.http={name}:3000", "plait.http.sticky=true", port=None)
            stack.enter_context(stage.application(server, port=3000))
            wait_until(
                lambda server=server: server in servers(), "it gets requests", timeout_s=40, every_s=0.3
            )
            cookie = cookie or stage.browser.request(name, stage.h1).cookie.partition(";")[0]
        stage.browser.soon(name, stage.h2)
        assert servers(cookie) == servers(cookie, stage.h2) == {"one"}
        stage.engines["h2"].docker("rm", "--force", "one")
        wait_until(lambda: servers(cookie) <= {"two", "three"}, "another backend takes over")


def test_grpc_calls_of_one_connection_reach_all_backends(lab, stage: Stage) -> None:
    name, web = stage.name(), stage.network()
    client = "ip", "netns", "exec", lab.provider.far, sys.executable, "-c", GRPC_CLIENT
    with ExitStack() as stack:
        for server in ("one", "two"):
            stage.run(web, server, f"plait.http={name}:9000", "plait.http.backend=grpc", port=None)
            stack.enter_context(
                running(stage.engines["h2"].namespaces()[server], sys.executable, "-c", GRPC_SERVER, server)
            )
        wait_until(lambda: shown(stage, name)["state"] == "ok", "the site is well", timeout_s=40)
        arguments = name, stage.h1, str(stage.ca.root)
        wait_until(
            lambda: set(run((*client, *arguments)).split()) == {"one1one2", "two1two2"},
            "both backends answer",
            timeout_s=30,
        )


def test_a_backend_may_speak_tls(stage: Stage, tmp_path: Path) -> None:
    name, tls = stage.name(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*self_signed(tmp_path, "localhost"))
    stage.run(
        stage.network(), "app", f"plait.http=https://{name}:8443", "plait.http.backend=https", port=None
    )
    with stage.application("app", port=8443):
        stage.wait_for_problem(f"{name} answers 502, because its backends speak no TLS at port 8443")
    namespace = stage.engines["h2"].namespaces()["app"]
    with stage.application("app", port=8443, tls=tls), inside(namespace, socket.socket) as silent:
        silent.connect(("127.0.0.1", 8443))  # A client that begins no handshake holds up no other.
        assert dict(json.loads(stage.browser.soon(name, stage.h1))["headers"])["Host"] == name
        stage.wait_until_well()
        plait(
            stage.lab.host("h1"), "http", "create", plain := stage.name(), "--service", name.replace(".", "_")
        )
        stage.wait_for_problem(f"{plain} answers 502, because its backends speak no plain HTTP at port 8443")
        wait_for_status(stage, plain, 502)
        plait(stage.lab.host("h1"), "http", "delete", plain)


def test_status_and_the_list_name_a_wrong_port_and_a_scheme(stage: Stage) -> None:
    name, web = stage.name(), stage.network()
    stage.run(web, "app", f"plait.http={name}:3000")
    stage.wait_for_problem(f"{name} answers 502, because its backends accept no connection at port 3000")
    wait_until(lambda: shown(stage, name)["state"] == "site-backend-silent", "the list has the fault")
    with stage.application("app", port=3000):
        wait_until(lambda: shown(stage, name)["state"] == "ok", "the site is well")
        assert (row := shown(stage, name))["backend_port"] == 3000
        with stage.browser.connect(name, stage.h1) as secure:
            assert row["expires"][:4] in secure.getpeercert()["notAfter"]
    stage.run(web, "plain", f"plait.http=http://{stage.name()},https://{stage.name()}:8443")
    stage.wait_for_problem("port 80 always redirects", "add plait.http.backend=https")


def test_a_trusted_proxy_names_the_client_and_the_access_log_has_it(lab, stage: Stage) -> None:
    name, office, web, proxy = stage.name(), stage.name(), stage.network(), stage.proxies["h1"]
    stage.run(web, "app", f"plait.http={name}", port=None)
    stage.run(web, "office", f"plait.http={office}", f"plait.http.allow=192.0.2.7,{FAR_V4}")
    headers, is_current = (
        {"X-Forwarded-For": "192.0.2.7", "X-Forwarded-Proto": "https"},
        installed_version() >= (2, 8),
    )
    by_v6 = lab.settings.public_v6(1)
    with stage.application("app"), ExitStack() as stack:
        for site in (name, office):
            stage.browser.soon(site, stage.h1)
        stack.callback(proxy.set_up, "--trusted-proxy=", "--no-access-log", "--http-port=80")
        remarks = proxy.set_up(f"--trusted-proxy={FAR_V4}", "--access-log", "--http-port=8000")
        assert ("install a current one" in remarks) != is_current
        for address, port, clients in ((stage.h1, 8000, f"192.0.2.7, {FAR_V4}"), (by_v6, 443, FAR_V6)):
            answer = stage.browser.request(name, address, "/logged", port=port, headers=headers)
            seen = dict(json.loads(answer.body)["headers"])
            assert (seen["X-Forwarded-For"], seen["X-Forwarded-Proto"]) == (clients, "https")
        assert stage.browser.request(name, stage.h1, port=8000).status == 308
        assert stage.browser.request(name, by_v6, port=8000, headers=headers).status == 308
        assert stage.browser.request(name, stage.h1, port=80).status == 0
        assert stage.browser.request(office, stage.h1, headers=headers).status == (200 if is_current else 403)
        forged = {"X-Forwarded-For": "192.0.2.7, 192.0.2.8"}
        assert stage.browser.request(office, stage.h1, headers=forged).status == 403
        wait_until(lambda: proxy.log.read_text().count('"uri":"/logged"') == 2, "both requests are logged")


def test_an_own_wildcard_certificate_is_served_and_read_again(lab, stage: Stage, tmp_path: Path) -> None:
    name, (chain, key) = "shop.own.example.com", self_signed(tmp_path, "*.own.example.com")
    stage.ca.trust.load_verify_locations(chain)
    without_key = *stage.proxies["h1"].options, f"--certificate={chain}"
    assert "no matching key" in plait(lab.host("h1"), "proxy", "setup", *without_key, status=1)

    def issuer() -> str:
        with stage.browser.connect(name, stage.h1) as secure:
            return str(secure.getpeercert()["issuer"])

    with ExitStack() as stack:
        for proxy in stage.proxies.values():
            proxy.set_up(f"--certificate={chain},{key}")
            stack.callback(proxy.set_up, "--certificate=")
        stage.run(stage.network(), "app", f"plait.http={name}")
        assert stage.browser.soon(name, stage.h1) == PAGE.decode()
        (folder := tmp_path / "renewed").mkdir()
        new_chain, new_key = self_signed(folder, "*.own.example.com")
        stage.ca.trust.load_verify_locations(new_chain)
        new_chain.replace(chain)
        stage.wait_for_problem(f"host h1: certificate {chain} can't be used")
        assert "renewed" not in issuer()
        new_key.replace(key)
        wait_until(lambda: "renewed" in issuer(), "the new certificate is served")
        stage.wait_until_well()
        assert name not in stage.ca.asked
        stored = lab.frontend.run(lambda intent: intent.store.snapshot("plait/")).items.values()
        assert not any(b"PRIVATE KEY" in item.value for item in stored)
        stage.ca.records[name] = stage.h1


def test_a_certificate_that_caddy_refuses_holds_up_no_change(stage: Stage, tmp_path: Path) -> None:
    """Go reads neither a byte order mark nor a certificate for RSA-PSS."""
    name, other, web = stage.name(), stage.name(), stage.network()
    chain, key = self_signed(tmp_path, name)
    stage.ca.trust.load_verify_locations(chain)
    for file in (chain, key):
        file.write_text(file.read_text(), encoding="utf-8-sig")
    with ExitStack() as stack:
        stage.proxies["h1"].set_up(f"--certificate={chain}, {key}")
        stack.callback(stage.proxies["h1"].set_up, "--certificate=")
        stage.run(web, "app", f"plait.http={name}")
        stage.browser.soon(name, stage.h1)
        self_signed(tmp_path, name, "rsa-pss")
        stage.wait_for_problem(f"host h1: Caddy refuses certificate {chain}")
        assert f"warning: Caddy refuses certificate {chain}" in stage.proxies["h1"].set_up()
        stage.run(web, "closed", f"plait.http={name}", "plait.http.allow=192.0.2.1")
        wait_for_status(stage, name, 403)
        stage.run(web, "other", f"plait.http={other}")
        stage.browser.soon(other, stage.h1)
        with stage.browser.connect(name, stage.h1) as secure:
            assert tmp_path.name in str(secure.getpeercert()["issuer"])
        self_signed(tmp_path, name)
        wait_until(lambda: "Caddy refuses" not in stage.problems(), "the next renewal is taken")


def test_own_directives_apply_to_one_site_and_bad_ones_harm_no_other(
    lab, stage: Stage, tmp_path: Path
) -> None:
    name, other, web, h1 = stage.name(), stage.name(), stage.network(), lab.host("h1")
    stage.run(web, "app", f"plait.http={name},{other}", f"plait.http.allow={FAR_V4}")
    file, (root, _) = tmp_path / "site.caddy", self_signed(tmp_path, "localhost")

    def configure(site: str, text: str, status: int = 0) -> str:
        file.write_text(text, encoding="utf-8-sig")
        return plait(h1, "proxy", "configure", site, f"--file={file}", status=status)

    def statuses(site: str) -> list[int]:
        return [stage.browser.request(site, stage.h1, path).status for path in ("/", "/old", "/own/", "/e")]

    for site in (name, other):
        stage.browser.soon(site, stage.h1)
    good = "redir /old /new 301\nhandle_path /own/* {\n reverse_proxy {vars.upstream}\n}\nerror /e 418\n"
    configure(name, good + "# für später\nhandle_errors {\n respond /never sorry\n}\n")
    assert (statuses(name), statuses(other)) == ([200, 301, 200, 418], [200, 404, 404, 404])
    assert stage.browser.request(name, lab.settings.public_v6(1), "/old").status == 403
    assert f"{file}:2" in configure(name, "encode gzip\nrespnod hello\n", 1)
    for bad in ("@a path_regexp (\nrespond @a 200\n", "}\n:81 {\nrespond 200\n", "log\n", "tls internal\n"):
        assert len(configure(name, bad, 1).splitlines()) == 1
    assert good in plait(h1, "proxy", "configure", name)

    # These directives are valid at first, and fail at the next reload.
    configure(
        other, f"reverse_proxy /x localhost:1 {{\n transport http {{\n tls_trusted_ca_certs {root}\n }}\n}}\n"
    )
    root.unlink()
    stage.run(web, "third", f"plait.http={(third := stage.name())}")
    stage.wait_for_problem(f"{other} answers 503, because Caddy refuses its own configuration")
    assert stage.browser.soon(third, stage.h1) == PAGE.decode()
    for _ in range(10):
        assert (statuses(name), statuses(other)) == ([200, 301, 200, 418], [503] * 4)
    for site in (name, other):
        plait(h1, "proxy", "configure", site, "--remove")
    assert statuses(name) == statuses(other) == [200, 404, 404, 404]
