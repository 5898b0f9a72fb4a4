"""The address of the web UI, and the line about it in the banner."""

import pytest

from registry.agent.process.banner import start_banner
from registry.config.flags import AgentFlags
from registry.config.loader import load_config, load_flags
from registry.config.values import Addresses, AgentConfig, Ports, UiConfig
from registry.config.web_ui import ui_address, ui_path

ON = UiConfig(enabled=True)


@pytest.mark.parametrize(
    ("config", "expected"),
    [
        pytest.param(AgentConfig(), "http://127.0.0.1:8500/ui/", id="default"),
        pytest.param(AgentConfig(client_addr="0.0.0.0"), "http://127.0.0.1:8500/ui/", id="IPv4"),
        pytest.param(AgentConfig(client_addr="::"), "http://[::1]:8500/ui/", id="IPv6"),
        pytest.param(AgentConfig(client_addr="fd00::7"), "http://[fd00::7]:8500/ui/", id="one"),
        pytest.param(
            AgentConfig(client_addr="unix:///r.sock 10.0.0.7"),
            "http://10.0.0.7:8500/ui/",
            id="socket and address",
        ),
        pytest.param(
            AgentConfig(client_addr="unix:///r.sock"), "/ui/ on unix:///r.sock", id="socket"
        ),
        pytest.param(
            AgentConfig(ports=Ports(http=-1, https=8501)), "https://127.0.0.1:8501/ui/", id="HTTPS"
        ),
        pytest.param(
            AgentConfig(
                addresses=Addresses(http="unix:///r.sock"),
                ports=Ports(https=443),
                ui_config=UiConfig(content_path="see/here"),
            ),
            "https://127.0.0.1:443/see/here/",
            id="HTTP on a socket, HTTPS, other path",
        ),
        pytest.param(AgentConfig(ports=Ports(http=-1)), "", id="no API"),
    ],
)
def test_the_address_for_a_browser_on_this_machine(config: AgentConfig, expected: str) -> None:
    assert ui_address(config) == expected


@pytest.mark.parametrize("path", ["ui", "/ui", "ui/", "/ui/", "//ui//", ""])
def test_slashes_around_the_path_are_ignored(path: str) -> None:
    assert ui_path(AgentConfig(ui_config=UiConfig(content_path=path))) == "/ui/"


@pytest.mark.parametrize(
    ("config", "lines"),
    [
        pytest.param(AgentConfig(ui_config=ON), ["==> Web UI: http://127.0.0.1:8500/ui/"], id="ui"),
        pytest.param(
            AgentConfig(ui_config=UiConfig(dir="/x")),
            ["==> Web UI: http://127.0.0.1:8500/ui/"],
            id="dir",
        ),
        pytest.param(AgentConfig(ui_config=ON, ports=Ports(http=-1)), [], id="no API"),
        pytest.param(AgentConfig(), [], id="off"),
    ],
)
def test_the_banner_shows_the_web_ui_on_its_own_line(config: AgentConfig, lines: list[str]) -> None:
    banner = start_banner(config, "id").splitlines()
    assert [line for line in banner if "UI" in line] == lines


def test_a_directory_replaces_the_ui_of_a_development_agent() -> None:
    """-dev enables `ui`, so it accepts both keys; without -dev they are rejected together."""
    flags = AgentFlags(dev=True, values={"ui_dir": "/x"})
    assert load_flags(flags).config.ui_config.dir == "/x"


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        pytest.param([], ON, id="-dev"),
        pytest.param(["-hcl=ui_config { enabled = false }"], UiConfig(), id="off"),
        pytest.param(["-hcl=ui = false"], UiConfig(), id="off by the former name"),
        pytest.param(["-hcl=ui_config { enabled = true } ui = false"], ON, id="new wins"),
        pytest.param(["-hcl=ui_config { enabled = false }", "-ui"], ON, id="the flag wins"),
        pytest.param(
            [
                '-hcl=ui_config { dir = "/a" content_path = "a" }',
                "-ui-dir=/b",
                "-ui-content-path=b",
            ],
            UiConfig(enabled=True, dir="/b", content_path="b"),
            id="other flags",
        ),
    ],
)
def test_flags_win_over_keys_and_keys_over_former_names(
    arguments: list[str], expected: UiConfig
) -> None:
    assert load_config(["-dev", *arguments]).config.ui_config == expected


def test_the_keys_of_the_topology_view_are_named_without_their_values() -> None:
    text = """ui_config {
      metrics_provider = "prometheus"
      metrics_proxy { add_headers = [{ name = "Authorization", value = "s3cret" }] }
      dashboard_url_templates { service = "https://grafana/{{Service.Name}}" }
    }"""
    [warning] = load_config(["-dev", f"-hcl={text}"]).warnings
    assert warning == (
        "-hcl:2: without effect: ui_config.metrics_provider, ui_config.metrics_proxy.add_headers,"
        " ui_config.dashboard_url_templates: they belong to the topology view of the service"
        " mesh, which the web UI does not have"
    )
