"""The secrets of an env file are masked, and Plait's lines are no change of it."""

import json
import random
import string
from urllib.parse import quote

import pytest
from tests.support.compose import PROGRAM, needs_compose
from tests.unit.ansible.collection import env_files

from plait.docker.compose.client import Compose

FILES = [
    "KEY=hush-hush\n",
    "export KEY = hush-hush # a comment\r\nPW=second\r\n",
    'KEY="hush \\"quoted\\" hush"\r\n',
    "KEY='hush \\' #hush'",
    'KEY="hush\\nsecond"',
    'KEY="hush\nsecond"\n',
    "KEY=hush$$hush",
    "PW=second\nKEY=hush${PW}hush",
    "KEY: hush",
    "KEY=hüsh",
    'PW="second" KEY="hush"',
]


def masked(text: str, env: str) -> str:
    return env_files.Secrets([env]).masked(text)


@pytest.mark.parametrize("text", FILES)
@needs_compose
@pytest.mark.ci
def test_each_secret_that_compose_reads_is_masked(text: str, tmp_path) -> None:
    (tmp_path / ".env").write_text(text)
    (tmp_path / "compose.yaml").write_text("{name: a, services: {a: {image: lab, env_file: .env}}}")
    values = Compose((PROGRAM,), tmp_path).config().services["a"].environment
    assert "KEY" in values
    for value in (printed.replace("$$", "$") for printed in values.values()):
        for printed in (value, json.dumps(value)[1:-1]):
            shown = masked(f"<{printed}>", text)
            assert set(shown) <= set("<*>"), shown


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('KEY="hush hush', 'unterminated quoted value "hush hush'),
        ("KEY=pass$hush", 'The "hush" variable is not set'),
        ("hush hush!", 'unexpected character in variable name "hush hush!"'),
        ("KEY=hush/x", "postgresql://shop:hush%2Fx@db"),
        ("", "postgresql://shop:hush@db, redis://:hush/x@cache, amqp://a@b.org:x@hush@queue/"),
        ("DATABASE=postgresql://shop:hush%21@db", "the password 'hush!' is wrong"),
        ("DATABASE=postgresql://shop:hush@db", "the password 'hush' is wrong"),
        ("WORD=hush\nSAME=$WORD\nDB_PASS=${SAME}", "hush"),
        ("WORD=hush\nURL=mysql://root:${WORD}@db", "hush"),
        ("TOKEN=${OTHER:-hush}", "hush"),
        ("HOOK=https://chat.example.com/T0A1B/hushXq7Lp", "POST https://chat.example.com/T0A1B/hushXq7Lp"),
        ("LOGIN=admin:hush", "admin:hush"),
        ("", "jdbc:postgresql://db/shop?user=shop&password=hush&ssl=true"),
        ("DATABASE=jdbc:sqlserver://db;Password=hush;user=shop", "the password 'hush' is wrong"),
    ],
)
def test_an_error_does_not_quote_a_value(text: str, message: str) -> None:
    assert "hush" not in masked(message, text)


def test_a_short_secret_is_masked_only_as_a_word() -> None:
    shown = masked("shop-api-1 at 10.1.0.1 has PIN=1.", "PIN=1\nEMPTY_KEY=\n")
    assert shown == "shop-api-1 at 10.1.0.1 has PIN=********."


PLAIN = {
    "TAG": "1",
    "WORKERS": "2",
    "LOG_LEVEL": "info",
    "REDIS_HOST": "redis",
    "APP_NAME": "pinboard",
    "PORT": "8000",
    "TZ": "Europe/Berlin",
    "DOMAIN": "shop.example.com",
    "VERSION": "v1.27.3-alpine",
    "DEBUG": "False",
    "CACHE": "redis://redis:6379/0",
    "ROOT": "/var/lib/app",
    "MEMORY": "512m",
    "KEYCLOAK_HOST": "keycloak",
    "PASSENGER_ENV": "production",
    "AUTH_MODE": "basic",
    "TITLE": "My Shop",
}
SECRET_NAMES = (
    *(
        "POSTGRES_PASSWORD",
        "PGPASSWORD",
        "DB_PASS",
        "DBPASS",
        "MYSQL_PWD",
        "ROOT_PW",
        "smtp_passwd",
        "PASSPHRASE",
    ),
    *("SECRET", "JWT_SECRET_2", "API_TOKEN", "APIKEY", "KEY_BASE", "apiKey", "AWS_CREDENTIALS", "REDIS_AUTH"),
)


@pytest.mark.parametrize("seed", range(100))
def test_secrets_are_hidden_and_plain_values_stay_readable(seed: int) -> None:
    rng = random.Random(seed)

    def drawn(alphabet: str, shortest: int) -> str:
        return "".join(rng.choices(alphabet, k=rng.randint(shortest, 40)))

    alphabets = (
        string.ascii_lowercase,
        string.digits,
        string.hexdigits,
        string.ascii_letters + '!"#%&*+/:=?@^',
    )
    secrets = {name: drawn(rng.choice(alphabets), 6) for name in rng.sample(SECRET_NAMES, 4)}
    secrets |= {
        "LICENCE": drawn(string.ascii_letters + string.digits, 16),
        "ID": drawn("0123456789abcdef", 24),
    }
    password = drawn(rng.choice(alphabets), 6)
    url = f"postgresql://shop:{quote(password, safe='')}@db/shop"
    variables = [*PLAIN.items(), *secrets.items(), ("DATABASE_URL", url)]
    env = "\n".join(f"{name}='{value}'" for name, value in rng.sample(variables, len(variables)))
    for secret in (*secrets.values(), password, url):
        assert masked(f"<{secret}> {json.dumps(secret)}", env) == '<********> "********"'
    readable = f"{' '.join(PLAIN.values())}: see information in line 1 of pinboard_nginx, http://npm:80/@a/b"
    assert masked(readable, env) == readable


@pytest.mark.parametrize("seed", range(100))
def test_any_text_can_be_masked(seed: int) -> None:
    rng = random.Random(seed)
    pieces = ["KEY=", "A=", "\n", "\r", "://", "${", "\udcff", *"'\"\\$}:@/%# a1"]
    env = "".join(rng.choices(pieces, k=40))
    assert masked("shop is up", env) == "shop is up"


def test_the_project_adds_its_names_and_its_secrets() -> None:
    secrets = env_files.Secrets(["HOST=s3proxy\nNAME=web2py\nDB_PASSWORD=db4me"])
    environment = {"API_KEY": "hush$$", "URL": "x://a:quiet@b", "LEVEL": "info", "UNSET_KEY": None}
    secrets.add_project("web2py", {"s3proxy": {"environment": environment}, "db4me": {}})
    assert secrets.masked("web2py s3proxy info db4me hush$ quiet") == "web2py s3proxy info" + " ********" * 3


def test_plait_s_lines_are_not_the_user_s() -> None:
    lines = " COMPOSE_FILE=compose.yaml:compose.plait.yaml\n COMPOSE_PROJECT_NAME=shop\n"
    assert env_files.users_text(f"A=b\r\n\n{lines}") == env_files.users_text("A=b\r\n") == "A=b"
