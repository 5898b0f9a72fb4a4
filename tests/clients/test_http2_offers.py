"""Unmodified clients that offer HTTP/2 in their requests: the JDK's own, Spring, and curl."""

import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from registry.testing.ports import free_ports
from registry.testing.process import AgentProcess, wait_until
from tools.docs.blocks import properties

pytestmark = pytest.mark.slow

CALLS = Path(__file__).parent / "java" / "Calls.java"


def run(*command: str, timeout_s: float = 60) -> str:
    ended = subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=timeout_s,
        check=False,
    )
    assert ended.returncode == 0, ended.stdout
    return ended.stdout


def test_the_client_of_the_jdk(agent: AgentProcess, program: Callable[[str], str]) -> None:
    java = program("java"), "-XX:TieredStopAtLevel=1"
    assert run(*java, str(CALLS), agent.http_address) == "all calls done\n"


@pytest.mark.parametrize("framing", ["Content-Length", "Transfer-Encoding"])
def test_curl(
    agent: AgentProcess, program: Callable[[str], str], framing: str, tmp_path: Path
) -> None:
    value = "x" * 100_000
    (tmp_path / "value").write_text(value)
    curl = (program("curl"), "--silent", "--show-error", "--fail", "--http2")
    url = f"http://{agent.http_address}/v1/kv/curl/{framing}"
    chunked = ("--header", "Transfer-Encoding: chunked") * (framing == "Transfer-Encoding")
    upload = ("--request", "PUT", "--data-binary", f"@{tmp_path / 'value'}")
    assert run(*curl, *chunked, *upload, url).strip() == "true"
    assert run(*curl, f"{url}?raw", f"{url}?raw") == value * 2


def test_a_spring_boot_application(
    agent: AgentProcess, program: Callable[[str], str], spring_application: Path, tmp_path: Path
) -> None:
    """It reads its configuration, registers, becomes healthy, and deregisters at its end."""
    agent.client.put("/v1/kv/config/shop/greeting", body=b"hello")
    [port] = free_ports(1)
    settings = {
        "server.port": port,
        "server.address": "127.0.0.1",
        **properties("discovery.md", "spring.config.import"),
        "spring.cloud.consul.port": agent.ports["http"],
        "spring.cloud.consul.discovery.hostname": "127.0.0.1",
        "spring.cloud.consul.discovery.health-check-interval": "1s",
    }
    options = [f"--{name}={value}" for name, value in settings.items()]
    java = (
        program("java"),
        "-XX:TieredStopAtLevel=1",
        "-XX:+UseSerialGC",
        "-jar",
        str(spring_application),
    )
    log_path = tmp_path / "shop.log"
    with log_path.open("wb") as log:
        shop = subprocess.Popen([*java, *options], stdout=log, stderr=subprocess.STDOUT)

    def healthy() -> list[dict[str, dict[str, object]]]:
        assert shop.returncode is not None or shop.poll() is None, log_path.read_text()
        found: list[dict[str, dict[str, object]]] = agent.client.get(
            "/v1/health/service/shop?passing"
        ).json()
        return found

    try:
        wait_until(
            lambda: bool(healthy()), lambda: f"a healthy shop:\n{log_path.read_text()}", seconds=180
        )
        [instance] = healthy()
        assert instance["Service"]["Port"] == port
        assert run(program("curl"), "--silent", f"http://127.0.0.1:{port}/greeting") == "hello"
        assert '"shop"' in run(program("curl"), "--silent", f"http://127.0.0.1:{port}/services")
        shop.terminate()
        shop.wait(30)
        assert agent.client.get("/v1/catalog/service/shop").json() == []
    finally:
        shop.kill()
        shop.wait()
