"""`auto_reload_config`: edits of configuration files and certificates apply by themselves."""

import asyncio
import logging
import ssl
from datetime import timedelta
from pathlib import Path

import pytest

from registry.agent import reloader
from registry.config.loader import load_config
from registry.runtime.certificates import new_authority, new_key
from registry.testing.in_process import agent_in_process
from registry.testing.ports import free_ports
from registry.testing.process import PORT_NAMES
from support.timing.waiting import until


def new_pair() -> tuple[str, str]:
    key = new_key()
    return new_authority(key, "test", timedelta(days=90)), key


async def test_a_certificate_and_its_key_are_renewed_one_by_one(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "registry.agent")
    first = new_pair()
    second = new_pair()
    third = new_pair()
    certificate = tmp_path / "cert.pem"
    key = tmp_path / "key.pem"
    moved = tmp_path / "moved.pem"
    certificate.write_text(first[0])
    key.write_text(first[1])
    ports = dict(zip((*PORT_NAMES, "https"), free_ports(len(PORT_NAMES) + 1), strict=True))
    config = {
        "auto_reload_config_coalesce_interval": "10ms",
        "ports": ports,
        "tls": {"https": {"cert_file": str(certificate), "key_file": str(key)}},
    }

    async def shown_after(line: str) -> str:
        await until(lambda: line in caplog.text)
        caplog.clear()
        return await asyncio.to_thread(ssl.get_server_certificate, ("127.0.0.1", ports["https"]))

    async with agent_in_process(config=config, arguments=["-dev", "-auto-reload-config"]) as agent:
        certificate.write_text(second[0])
        assert await shown_after("is not the key of the certificate") == first[0]
        key.write_text(second[1])
        assert await shown_after(f"reload: file {key}: changed, applied") == second[0]

        moved.write_text("".join(first))
        files = dict.fromkeys(("cert_file", "key_file"), str(moved))
        agent.write_config("10-tls.json", {"tls": {"https": files}})
        assert await shown_after(f"reload: file {moved}: added") == first[0]
        moved.write_text("".join(third))
        assert await shown_after(f"reload: file {moved}: changed") == third[0]


async def test_edits_within_the_interval_are_one_reload(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "registry.agent")
    pauses = list[float]()
    pause_ends = asyncio.Event()

    async def pause(seconds: float) -> None:
        pauses.append(seconds)
        await pause_ends.wait()

    monkeypatch.setattr(reloader, "sleep", pause)
    async with agent_in_process(config={"auto_reload_config": True}) as agent:
        await until(lambda: pauses)  # the files are being watched
        agent.write_config("check.json", {"check": {"name": "c", "ttl": "1h", "service_id": "web"}})
        await until(lambda: "check.json" in caplog.text)
        agent.write_config("web.json", {"service": {"name": "web"}})
        await until(lambda: "web.json" in caplog.text)
        pause_ends.set()
        await until(lambda: "check c: added" in caplog.text)
    assert pauses == [1.0]
    assert "reload failed" not in caplog.text


async def test_a_new_yaml_file_without_its_plugin_is_named(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.INFO, "registry.agent")
    async with agent_in_process(config={"plugins": {"disable": ["yaml"]}}) as agent:
        agent.write_config("db.json", {"service": {"name": "db"}})
        await until(lambda: "service db: added" in caplog.text)
        agent.write_config("web.yaml", {"service": {"name": "web"}})
        await until(lambda: "web.yaml: this file is not read" in caplog.text)


async def test_a_new_file_with_another_suffix_is_named_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.INFO, "registry.agent")
    async with agent_in_process() as agent:
        agent.write_config("a.json", {"service": {"name": "a"}})
        await until(lambda: "service a: added" in caplog.text)
        agent.write_config("db.conf", {"service": {"name": "db"}})
        await until(lambda: "db.conf: this file is not read" in caplog.text)
        agent.write_config("b.json", {"service": {"name": "b"}})
        await until(lambda: "service b: added" in caplog.text)
    assert caplog.text.count("db.conf: this file is not read") == 1


@pytest.mark.parametrize(
    ("arguments", "watched"),
    [
        pytest.param([], ["config.d"], id="unset"),
        pytest.param(["-auto-reload-config"], ["config.d", "ca.pem"], id="true"),
        pytest.param(["-auto-reload-config=false"], [], id="false"),
    ],
)
def test_what_is_watched(tmp_path: Path, arguments: list[str], watched: list[str]) -> None:
    (tmp_path / "ca.pem").write_text(new_pair()[0])
    (tmp_path / "config.d").mkdir()
    (tmp_path / "config.d" / "a.hcl").write_text(f'ca_file = "{tmp_path}/ca.pem"')
    loaded = load_config(["-dev", f"-config-dir={tmp_path}/config.d", *arguments])
    assert [Path(path).name for path in (*loaded.watched, *loaded.certificates)] == watched
