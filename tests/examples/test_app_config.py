"""The example application prints its configuration at the start and after each change."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from registry.testing.process import AgentProcess

APP = Path(__file__).resolve().parents[2] / "examples" / "app_config" / "app.py"


@pytest.mark.slow
def test_the_application_follows_changes_across_a_restart(tmp_path):
    with AgentProcess(tmp_path) as agent:
        agent.client.kv_put("app/greeting", b"hello")
        agent.client.kv_put("other/key", b"not ours")
        app = subprocess.Popen(
            [sys.executable, str(APP), "app/", "--changes", "3"],
            stdout=subprocess.PIPE,
            text=True,
            env={**os.environ, "REGISTRY_HTTP_ADDR": f"127.0.0.1:{agent.ports['http']}"},
        )
        assert app.stdout is not None
        assert json.loads(app.stdout.readline()) == {"greeting": "hello"}
        agent.client.kv_put("app/greeting", b"good evening")
        assert json.loads(app.stdout.readline()) == {"greeting": "good evening"}
        agent.stop()
        agent.start()
        agent.client.kv_put("app/greeting", b"good night")
        assert json.loads(app.stdout.readline()) == {"greeting": "good night"}
        assert app.wait(10) == 0
        app.stdout.close()
