"""The agent and the commands use UTF-8 in a locale with another encoding."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from registry.testing.process import AgentProcess, wait_until

pytestmark = pytest.mark.slow

KEY = "locale/größe"
SCRIPT = 'echo "中文 $LC_ALL ${PYTHONUTF8-unset}"'


@pytest.mark.parametrize("locale", ["de_DE.ISO-8859-1", "C"])
def test_text_is_utf8_and_children_keep_their_locale(locale: str, tmp_path: Path) -> None:
    if locale != "C":
        if not (shutil.which("localedef") and Path("/usr/share/i18n/locales/de_DE").exists()):
            pytest.skip("no sources of locales (Debian package locales)")
        define = ["localedef", "-i", "de_DE", "-f", "ISO-8859-1", str(tmp_path / locale)]
        subprocess.run(define, check=True)
    prefix = ["env", "-u", "PYTHONUTF8", f"LOCPATH={tmp_path}", f"LC_ALL={locale}"]
    check = {"name": "c", "args": ["sh", "-c", SCRIPT], "interval": "1s"}
    config: dict[str, object] = {"enable_local_script_checks": True, "check": check}
    printed = f"中文 {locale} unset\n"

    def run(*words: str | bytes) -> bytes:
        address = f"REGISTRY_HTTP_ADDR={agent.http_address}"
        return subprocess.check_output([*prefix, address, sys.executable, "-m", "registry", *words])

    def output() -> str:
        return str(agent.client.get("/v1/agent/checks").json()["c"]["Output"])

    with AgentProcess(tmp_path / "中文", config=config, prefix=prefix) as agent:
        value = "中文".encode() + b"\xff"
        run("kv", "put", KEY, value)
        assert agent.client.kv_get(KEY) == value
        assert run("lock", KEY, SCRIPT).decode() == printed
        wait_until(lambda: output() == printed, output)
