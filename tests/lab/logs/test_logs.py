"""`plait logs` beside `docker logs` and `docker compose logs` of the same containers."""

import signal
import subprocess
from datetime import UTC, datetime, timedelta, timezone
from functools import partial

import pytest
from tests.lab.forward.laptop import PATIENCE_S

from plait.lab.engine import _CLIENT
from plait.lab.image import IMAGE
from plait.lab.waiting import wait_until
from plait.store import keys

# Both streams, a line of several of Docker's messages, and a last line without an end.
TALK = (
    "echo first; echo wrong >&2; sleep 1.2; echo 'grüße\tsecond'; "
    r"busybox yes € | busybox head -n 40000 | busybox tr -d '\n'; echo; echo again >&2; echo -n unfinished"
)
COUNT = "n=$(($(cat /runs 2>/dev/null || echo 0) + 1)); echo $n >/runs; echo run $n; echo end $n >&2"


def by_docker(engine, *words):
    done = subprocess.run([_CLIENT, "logs", *words], env=engine.env, capture_output=True, check=True)
    return done.stdout, done.stderr


def assert_equal(operator, engine, *words, on=""):
    # With this driver, Docker puts a timestamp between the bytes of a character.
    done = operator.logs(*words, *["--raw"] * ("local" in words), on=on)
    assert (done.returncode, (done.stdout, done.stderr)) == (0, by_docker(engine, *words)), words
    return done.stdout


@pytest.fixture(scope="module")
def talkers(engines):
    """Stopped containers on h2, one with a terminal."""
    for name, options in {"plain": (), "tty": ("--tty",), "local": ("--log-driver=local",)}.items():
        engines["h2"].docker(
            "run", "-d", f"--name={name}", "--network=web", *options, IMAGE, "sh", "-c", TALK
        )
    engines["h2"].docker("wait", "plain", "tty", "local")
    return engines["h2"]


def test_a_container_s_log_equals_docker_s_and_stays_out_of_the_store(lab, operator, talkers):
    operator.await_listed("plain@h2", "tty@h2")
    assert assert_equal(operator, talkers, "plain").endswith("€\nunfinished".encode())
    assert_equal(operator, talkers, "tty", "--timestamps", "--follow", on="h1")
    (line,) = operator.site.audited(operator.name, 1)
    assert (line["command"], line["error"]) == (["logs", "plain"], None)
    (log,) = line["logs"]
    assert (log["container"], log["host"], log["end"]) == ("plain", "h2", "closed")
    assert log["received_bytes"] > 120_000
    stored = lab.frontend.run(lambda intent: intent.store.snapshot(keys.ROOT)).items
    assert not [key for key, item in stored.items() if "/logs/" in key or b"unfinished" in item.value]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["plain", "tty", "local"])
def test_each_option_means_what_it_means_to_docker(operator, talkers, name):
    operator.await_listed(f"{name}@h2")
    stamp = by_docker(talkers, "-t", name)[0].decode(errors="replace").split("grüße")[0].split()[-1]
    second = datetime.fromisoformat(stamp[:19]).replace(tzinfo=UTC)
    in_zone = second.astimezone(timezone(timedelta(hours=-7))).isoformat()
    local = second.astimezone().replace(tzinfo=None).isoformat()
    options = ["", "-t", "-f", "--tail=2", "-n 0", "--tail=all", f"-n 9 --since={stamp}"]
    if name == "plain":
        sinces = f"{stamp} {in_zone} {local} {local[:16]} {local[:10]} {second.timestamp():.0f}.5 1h30m 1ms"
        options += [f"--since={since}" for since in sinces.split()]
    outputs = {assert_equal(operator, talkers, name, *words.split()) for words in options}
    assert len(outputs) >= 5


@pytest.mark.slow
def test_a_driver_that_keeps_no_log_is_named(operator, engines):
    engines["h2"].docker("run", "--name=mute", "--network=web", "--log-driver=none", IMAGE, "echo", "lost")
    operator.await_listed("mute@h2")
    with pytest.raises(subprocess.CalledProcessError) as judged:
        by_docker(engines["h2"], "mute")
    done = operator.logs("mute")
    assert (done.returncode, done.stdout, done.stderr.count(b"\n")) == (1, b"", 1)
    assert all(
        b"logging driver does not support reading" in text for text in (done.stderr, judged.value.stderr)
    )


def test_a_service_is_followed_through_restarts_and_a_host_without_the_option_is_named(
    operator, engines, tmp_path
):
    script = f"{COUNT}; [ $n -ge 3 ] && exec sleep 600; sleep 0.3".replace("$", "$$")
    (file := tmp_path / "compose.yaml").write_text(f"""\
name: shop
services:
  api: {{image: {IMAGE}, command: [sh, -c, "{script}"], restart: always, stop_signal: SIGKILL}}
networks: {{default: {{name: web, external: true}}}}
""")
    compose = {host: partial(engine.compose, f"--file={file}") for host, engine in engines.items()}
    for host in compose:
        compose[host]("up", "--no-start")
    operator.await_listed("shop-api-1@h1", "shop-api-1@h2")
    output, errors = tmp_path / "output", tmp_path / "errors"

    def printed(count):
        wait_until(lambda: output.read_text().count("\n") >= count, f"{count} lines", timeout_s=PATIENCE_S)
        return sorted(output.read_text().splitlines())

    def judged():
        text = compose["h2"]("logs", "--no-color", "api").replace("\x1b[2K", "")
        lines = (line.split(" | ") for line in text.splitlines())
        return [f"shop-{name.strip()}@h2 | {text}" for name, text in lines]

    with (
        output.open("w") as stdout,
        errors.open("w") as stderr,
        operator.running("--follow", "api", stdout=stdout, stderr=stderr) as following,
    ):
        wait_until(errors.read_text, "the command has begun", timeout_s=PATIENCE_S)
        compose["h2"]("start")
        assert printed(6) == sorted(before := judged())
        compose["h2"]("up", "--detach", "--force-recreate")
        assert printed(12) == sorted(before + judged())
        following.send_signal(signal.SIGINT)
        assert following.wait(PATIENCE_S) == 130
    refusal = errors.read_text().splitlines()[0]
    assert "host 'h1'" in refusal
    assert "remote_logs = true" in refusal
    done = operator.logs("shop/api", "--tail=2", on="h1")
    assert (done.returncode, done.stderr.decode().splitlines()) == (1, [refusal])
    assert done.stdout.decode().splitlines() == judged()[-2:]
