"""The wheels hold their packages and nothing else, and an installed agent serves the web UI."""

from email import message_from_bytes
from pathlib import Path
from zipfile import ZipFile

import httpx
import pytest

from registry import __version__
from registry.features.console.files import BUILT, POLICY
from registry.testing.process import AgentProcess
from support.plugins.packages import REPOSITORY, install_from
from tools.releases.dist import PROJECTS, build_wheel, copy_sources, package_of

pytestmark = pytest.mark.slow

MEDIA_TYPES = {
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".svg": "image/svg+xml",
    ".woff2": "font/woff2",
}


def files_of(package: Path) -> set[str]:
    paths = package.rglob("*", recurse_symlinks=True)
    files = (path for path in paths if path.is_file() and path.suffix != ".pyc")
    return {path.relative_to(package).as_posix() for path in files}


def assert_metadata(wheel: Path) -> None:
    """The project has no licence, so no file and no field may claim one."""
    with ZipFile(wheel) as archive:
        info = {Path(name).name: name for name in archive.namelist() if ".dist-info/" in name}
        metadata = message_from_bytes(archive.read(info["METADATA"]))
    assert info.keys() <= {"METADATA", "WHEEL", "RECORD", "entry_points.txt", "top_level.txt"}
    assert metadata["Version"] == __version__
    assert not [
        each for each in [*metadata, *metadata.get_all("Classifier", [])] if "License" in each
    ]


@pytest.mark.parametrize("project", PROJECTS[1:], ids=lambda path: path.name)
def test_a_wheel_holds_its_package_and_nothing_else(project: Path, tmp_path: Path) -> None:
    wheel = build_wheel(copy_sources(project, tmp_path), tmp_path)
    assert_metadata(wheel)
    with ZipFile(wheel) as archive:
        packed = {name for name in archive.namelist() if ".dist-info/" not in name}
    package = package_of(project)
    assert packed == {f"{package.name}/{name}" for name in files_of(package)}


@pytest.mark.essential
def test_an_installed_agent_serves_the_ui(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    source = tmp_path / "source"
    source.mkdir()
    copy_sources(REPOSITORY, source)
    stray = source / "registry" / "ui" / "node_modules" / "some-package"
    stray.mkdir(parents=True)
    for name in ("README.md", "index.js", "build.py"):
        (stray / name).write_text("")
    wheel = build_wheel(source, tmp_path)
    assert_metadata(wheel)
    site = install_from(wheel, tmp_path / "site")

    installed = files_of(site / "registry")
    built = {f"ui/built/{name}" for name in files_of(BUILT)}
    assert {name for name in installed if name.startswith("ui/")} == built
    modules = {name for name in files_of(REPOSITORY / "registry") if not name.startswith("ui/")}
    assert installed - built == modules

    monkeypatch.setenv("PYTHONPATH", str(site))
    (site / "registry/ui/built/here.txt").write_text("the installed one")
    agent = AgentProcess(tmp_path / "agent", arguments=("-server", "-bootstrap", "-ui"))
    with (
        agent,
        httpx.Client(base_url=f"http://{agent.http_address}", follow_redirects=True) as client,
    ):
        assert f"==> Web UI: http://{agent.http_address}/ui/\n" in agent.log_path.read_text()
        assert str(client.get("/").url) == f"http://{agent.http_address}/ui/"
        assert client.get("/ui/here.txt").text == "the installed one"
        for name in files_of(BUILT):
            answer = client.get(f"/ui/{name}")
            assert answer.status_code == 200, name
            expected = (BUILT / name).read_bytes()  # but the page's base is relative
            assert answer.content == expected.replace(
                b'href="/ui/">', b'href="./" data-path="/ui/">'
            )
            assert answer.headers["Content-Type"] == MEDIA_TYPES[Path(name).suffix]
            assert answer.headers["Content-Security-Policy"] == POLICY
