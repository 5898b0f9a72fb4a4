"""`release set -secret` stores its input unchanged, and warns of the newline that `echo` adds."""

from io import BytesIO, TextIOWrapper
from pathlib import Path

import pytest

from support.access.guarded import ROOT, guarded_agent
from support.inputs.release_api import apply, read
from support.leaks.cluster import new_key, write_keys

WARNS = {"pw\n": True, "pw\r\n": True, "pw": False, "-----BEGIN\nabc\n-----END\n": False}


async def test_a_secret_of_one_line_with_a_newline_gets_a_warning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    secrets = {"key_file": write_keys(tmp_path / "keys", new_key())}
    async with guarded_agent(secrets=secrets) as agent:
        await apply(agent, {"web/default.yaml": "a: 1"})
        for secret, warns in WARNS.items():
            monkeypatch.setattr("sys.stdin", TextIOWrapper(BytesIO(secret.encode())))
            assert await agent.run_command(ROOT, "release set", "-secret", "web", "password=-") == 0
            assert ("ends with a newline" in capsys.readouterr().err) == warns
            assert (await read(agent, "web"))["password"] == secret
