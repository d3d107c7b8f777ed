"""The watchdog's request to a real Caddy, which listens only at its admin socket."""

import asyncio
import json
import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest
from tests.net.conftest import wait_for

from plait.features.https.proxy import caddy, caddy_config
from plait.features.https.settings import ProxySettings
from plait.net.processes.process_id import ProcessId


@pytest.mark.skipif(shutil.which("caddy") is None, reason="Caddy is not installed")
async def test_a_caddy_whose_reload_waits_answers_and_a_stopped_one_does_not(tmp_path: Path) -> None:
    settings = ProxySettings(run_dir=str(tmp_path))
    helper, idle = caddy.helper(settings), caddy_config.idle(settings)
    (tmp_path / "caddy.json").write_text(json.dumps(idle))
    command = shutil.which("caddy"), "run", "--config", tmp_path / "caddy.json"
    with subprocess.Popen(command, env={"HOME": str(tmp_path)}, stderr=subprocess.DEVNULL) as child:
        try:
            wait_for(settings.admin_socket.exists, "Caddy listens")
            await caddy._call(settings, "GET", "/config/")
            # A reload waits for this file, as it may for the OCSP responder of a certificate.
            os.mkfifo(slow := tmp_path / "certificate")
            files = {"load_files": [{"certificate": str(slow), "key": str(slow)}]}
            body = json.dumps(idle | {"apps": {"tls": {"certificates": files}}}).encode()
            loading = asyncio.create_task(caddy._call(settings, "POST", "/load", body))
            with await asyncio.to_thread(slow.open, "w"):
                await asyncio.wait_for(helper.ask(), 15)
                assert not loading.done()
                loading.cancel()
                child.send_signal(signal.SIGSTOP)
                await asyncio.to_thread(os.waitpid, child.pid, os.WUNTRACED)
                assert helper.find() == ProcessId.of(child.pid)
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(helper.ask(), 0.2)
        finally:
            child.kill()
