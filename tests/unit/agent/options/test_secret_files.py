"""Other users can't read a secret in the agent's configuration file."""

import errno
from pathlib import Path

import pytest
from click.testing import CliRunner

from plait.agent.options import option
from plait.agent.options.secret_files import close_secret_files
from plait.cli import interrupts
from plait.cli.daemons.agent import agent
from plait.cli.session import Session

SECRET = 'metrics_token = "0123456789abcdef0123456789abcdef"\n'


def written(folder: Path, text: str, mode: int = 0o644, encoding: str = "utf-8") -> Path:
    (file := folder / "plait.toml").write_text(f'bridge = "br-a"\n{text}', encoding)
    file.chmod(mode)
    return file


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
@pytest.mark.parametrize(
    ("text", "before", "after"),
    [
        (SECRET, 0o644, 0o600),
        ('  "metadata_proxy_secret"="s"', 0o664, 0o600),
        ("store = 'postgresql+tls://plait:s3cret@db1,db2/plait'", 0o444, 0o400),
        ('store = "redis://:s3cret@db"', 0o644, 0o600),
        (SECRET + "not TOML", 0o644, 0o600),
        (SECRET, 0o640, 0o640),
        ("# " + SECRET, 0o644, 0o644),
        ('metrics_listen = "127.0.0.1:9794"', 0o644, 0o644),
        ('store = "postgresql://plait@db1:5432/plait?password-file=/etc/plait/a@b"', 0o644, 0o644),
        ('store = "etcd://10.0.0.11:2379,10.0.0.12:2379" # ask ana@example.com', 0o644, 0o644),
    ],
)
def test_a_file_is_closed_only_if_all_users_can_read_a_secret(tmp_path, text, before, after, encoding):
    file = written(tmp_path, text, before, encoding)
    assert (close_secret_files(file), file.stat().st_mode & 0o777) == ([], after)


def test_the_agent_closes_the_file_even_if_it_refuses_to_start(tmp_path, monkeypatch):
    monkeypatch.setattr(interrupts, "leave", lambda: None)
    file = written(tmp_path, SECRET + "brige = 1")
    for arguments, mode in ((["--check"], 0o644), ([], 0o600)):
        result = CliRunner().invoke(agent, [*arguments, "--config", str(file)], obj=Session())
        assert (result.exit_code, file.stat().st_mode & 0o777) == (2, mode), result.output


def test_a_file_that_can_t_be_closed_is_reported(tmp_path, monkeypatch):
    def refuse(path, mode):
        raise OSError(errno.EROFS, "Read-only file system")

    file = written(tmp_path, SECRET)
    monkeypatch.setattr(Path, "chmod", refuse)
    assert [fault.remedy for fault in close_secret_files(file)] == [f"run 'chmod 600 {file}'"]


def test_another_user_s_command_names_sudo(tmp_path, monkeypatch):
    def refuse(path):
        raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(option, "read_text", refuse)
    with pytest.raises(option.ConfigError, match=r"\(Permission denied\): run this with sudo"):
        option.read_toml(tmp_path / "plait.toml")
