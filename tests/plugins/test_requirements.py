"""What happens if a plugin needs other versions of packages than the agent or the tests do."""

import os
import re
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from registry.testing.process import AgentProcess
from tools.releases import archive

pytestmark = [pytest.mark.slow, pytest.mark.fresh_interpreter]

PLUGIN = (
    "from registry.hooks import hookimpl\n@hookimpl\ndef registry_check_types():\n    return []"
)


def metadata(name: str, version: str, *needs: str) -> str:
    lines = ["Metadata-Version: 2.1", f"Name: {name}", f"Version: {version}", "Provides-Extra: x"]
    return "\n".join([*lines, *(f"Requires-Dist: {each}" for each in needs), ""])


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A directory whose packages hide the installed ones, beside an agent's files in `conf`."""
    (tmp_path / "conf").mkdir()
    (tmp_path / "conf/agent.hcl").write_text('data_dir = "data"\nbind_addr = "127.0.0.1"')
    (site := tmp_path / "site").mkdir()
    (site / "team.py").write_text(PLUGIN)
    monkeypatch.setenv("PYTHONPATH", str(site), prepend=os.pathsep)
    return site


def install(site: Path, name: str, version: str, *needs: str) -> None:
    (info := site / f"{name}-{version}.dist-info").mkdir()
    (info / "METADATA").write_text(metadata(name, version, *needs))
    if name == "team":
        (info / "entry_points.txt").write_text("[registry]\nteam = team\n")


def run(site: Path, words: str) -> tuple[int, str]:
    command = [sys.executable, "-m", "registry", *words.split()]
    done = subprocess.run(command, cwd=site.parent, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout + done.stderr


def test_a_replaced_package_fails_the_checks_and_only_warns_at_a_start(site: Path) -> None:
    install(site, "team", "1", "uvicorn==0.34.*")
    install(site, "uvicorn", "0.34.3")
    install(site, "bystander", "1", "uvicorn>=0.12,<1")
    text = "uvicorn 0.34.3 is installed, and team needs uvicorn==0.34.*;"
    for words, expected in {
        "plugins check": 1,
        "validate conf": 1,
        "validate conf/agent.hcl": 0,
    }.items():
        status, output = run(site, words)
        assert (status, text in output) == (expected, True), output
        assert "registry-agent needs uvicorn" in output
    with AgentProcess(site.parent, arguments=("-dev",)) as agent:
        assert text in agent.log_tail(100_000)


def test_extras_and_markers_decide_what_is_needed(site: Path) -> None:
    unused = ('a; extra == "x"', 'b; python_version < "3"', "no valid requirement")
    install(site, "team", "1", "My.Lib[x]>=1", 'c; python_version >= "3"', *unused)
    install(site, "my_lib", "2rc1", 'd; extra == "x"', 'e; extra == "y"', "team")
    install(site, "bystander", "1", "f", 'h2<1.1; extra == "x"')
    install(site, "h2", "1.0")
    status, output = run(site, "plugins check")
    assert status == 1
    too_old = "needs h2, but h2 1.0 is installed, and bystander needs h2<1.1"
    lines = re.sub(r"h2>=[\d.]+", "h2", output).splitlines()
    assert [line.partition(";")[0] for line in lines if " needs " in line] == [
        "my_lib needs d, which is not installed",
        f"registry-agent {too_old}",
        "team needs c, which is not installed",
    ]


@pytest.mark.parametrize("content", [None, b"Name: J\xf6rg"], ids=["empty", "not UTF-8"])
def test_a_leftover_without_readable_metadata_is_no_package(
    site: Path, content: bytes | None
) -> None:
    (leftover := site / "uvicorn-0.30.dist-info").mkdir()
    if content:
        (leftover / "METADATA").write_bytes(content)
    assert run(site, "validate conf") == (0, "Configuration is valid!\n")
    install(site, "team", "1", "msgspec<0.1")
    assert "team needs msgspec<0.1, but msgspec" in run(site, "validate conf")[1]


def test_the_needs_of_a_disabled_plugin_do_not_count(site: Path) -> None:
    install(site, "team", "1", "gone")
    assert run(site, "validate conf")[0] == 1
    (site.parent / "conf/off.hcl").write_text('plugins { disable = ["team"] }')
    assert run(site, "validate -strict conf")[0] == 0


def test_only_the_packages_of_an_archive_constrain_a_plugin(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def wheel(name: str, version: str, *needs: str) -> str:
        path, info = tmp_path / f"{name}-{version}-py3-none-any.whl", f"{name}-{version}.dist-info"
        with zipfile.ZipFile(path, "w") as file:
            file.writestr(f"{info}/METADATA", metadata(name, version, *needs))
            file.writestr(
                f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"
            )
            file.writestr(f"{info}/RECORD", "")
        return str(path)

    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", str(tmp_path))
    subprocess.run([sys.executable, "-m", "venv", root := tmp_path / "build"], check=True)
    for name in ("django", "mkdocs", "PyYAML"):
        wheel(name, "0.1")
    install(next(root.glob("lib/*/site-packages")), "PyYAML", "6")
    archive.add_packages(root, [wheel("shop", "1", "django==0.1", "mkdocs==0.1")])
    assert list(root.glob("lib/*/site-packages/django-0.1.dist-info"))
    with pytest.raises(SystemExit, match=r"(?i)constraint\) pyyaml=="):
        archive.add_packages(root, [wheel("old", "1", "pyyaml==0.1")])
