"""The names and requirements of the packages in this repository."""

import os
import re
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from registry import __version__
from registry.plugins.discovery import OUR_PACKAGES
from tools.releases.requirements import (
    PROJECTS,
    installed,
    of_extras,
    of_image,
    pinned,
    with_pinned_bounds,
)

REPOSITORY = Path(__file__).resolve().parents[2]

#: Our distribution. The distribution `registry`, named like our module and command, is another
#: project.
NAME, FOREIGN = "registry-agent", "registry"

#: Files that may install a package, or query an installed one.
_TOLD = ("*.md", "*.tmpl", "*.txt", "*.toml", "*.yml", "*.py", "Dockerfile*", "Makefile", "run")
_REQUIRES_FOREIGN = [
    re.compile(r"pip install[^\n`#&]*[ '\"]registry(?![\w./-])"),
    re.compile(r"metadata\.(?:version|distribution|metadata|requires)\(['\"]registry['\"]"),
    re.compile(r"^registry *(?:[=<>~!]=|[<>]|$)", re.MULTILINE),
]


def requirements(project: Path) -> list[str]:
    """All requirements of a project, including those for building and testing."""
    found = tomllib.loads(project.read_text().replace("$", ""))  # a template has `$name`
    extras = found["project"].get("optional-dependencies", {}).values()
    groups = (found["build-system"]["requires"], found["project"]["dependencies"], *extras)
    return [each for group in groups for each in group]


def test_the_distribution_has_a_name_of_its_own() -> None:
    project = tomllib.loads(PROJECTS[0].read_text())["project"]
    assert project["name"] == NAME
    assert project["scripts"] == {"registry": "registry.__main__:main"}


@pytest.mark.parametrize("project", PROJECTS, ids=lambda path: path.parent.name)
def test_no_project_requires_the_other_distribution(project: Path) -> None:
    names = [re.split(r"[^\w.-]", each, maxsplit=1)[0].lower() for each in requirements(project)]
    assert names
    assert FOREIGN not in names


@pytest.mark.parametrize(
    "text",
    [
        "pip install registry",
        "pip install -U 'registry>=0.2'",
        "version = metadata.version('registry')",
        "httpx==1\nregistry==0.2.0\n",
    ],
)
def test_requirements_of_the_other_distribution_are_found(text: str) -> None:
    assert any(each.search(text) for each in _REQUIRES_FOREIGN)


def test_no_file_installs_the_other_distribution() -> None:
    folders = ("registry", "plugins", "examples", ".ci", "config.d")
    paths = [path for kind in _TOLD for path in REPOSITORY.glob(kind)]
    paths += [path for top in folders for kind in _TOLD for path in (REPOSITORY / top).rglob(kind)]
    ours = [path for path in paths if "node_modules" not in path.parts]
    assert len(ours) > 100
    for path in ours:
        text = path.read_text("utf-8")
        assert not any(each.search(text) for each in _REQUIRES_FOREIGN), path


@pytest.mark.skipif("MAKELEVEL" not in os.environ, reason="only make installs the pinned versions")
def test_the_image_has_the_tested_versions() -> None:
    assert set(installed(of_image())) <= set(pinned()), "run `make constraints`"


def test_every_requirement_is_pinned() -> None:
    versions = dict(each.split("==") for each in pinned())
    for needed in map(Requirement, of_image() + of_extras()):
        if not needed.marker or needed.marker.evaluate():
            version = versions.get(canonicalize_name(needed.name))
            assert version, f"run `make constraints` for {needed}"
            assert version in needed.specifier


def test_uv_sync_installs_every_plugin_from_its_folder() -> None:
    project = tomllib.loads(PROJECTS[0].read_text())
    plugins = {each.parent.name for each in REPOSITORY.glob("plugins/*/pyproject.toml")}
    assert plugins <= set(project["dependency-groups"]["dev"])
    assert project["tool"]["uv"]["sources"] == {name: {"workspace": True} for name in plugins}


@pytest.mark.parametrize("project", PROJECTS, ids=lambda path: path.parent.name)
def test_each_lower_bound_is_the_tested_version(project):
    text = project.read_text("utf-8")
    assert text == with_pinned_bounds(text), "run `make constraints`"


def test_an_older_lower_bound_is_raised():
    pin = next(each for each in pinned() if each.startswith("pluggy=="))
    raised = with_pinned_bounds('["Pluggy[a]>=0.1,<9", "unknown>=1"]')
    assert raised == f'["Pluggy[a]>={pin.removeprefix("pluggy==")},<9", "unknown>=1"]'


def test_the_image_leaves_out_the_packages_that_are_no_plugins() -> None:
    image = (REPOSITORY / "examples/docker-compose/Dockerfile").read_text()
    others = [
        each.parent.name
        for each in sorted(REPOSITORY.glob("plugins/*/pyproject.toml"))
        if "entry-points" not in each.read_text()
    ]
    assert re.findall(r"rm -r /src/plugins/(\S+)", image) == others


@pytest.mark.parametrize("project", PROJECTS[:-1], ids=lambda path: path.parent.name)
def test_the_version_is_in_one_place(project: Path) -> None:
    (module,) = project.parent.glob("registry*/version.py")
    assert module.samefile(REPOSITORY / "registry/version.py"), "link to that file"
    source = tomllib.loads(project.read_text())["tool"]["setuptools"]["dynamic"]["version"]
    assert source == {"attr": f"{module.parent.name}.version.__version__"}


def test_the_chart_has_our_version(pytestconfig: pytest.Config) -> None:
    """Helm reads a chart's version only from this file, so its two lines are generated."""
    chart = REPOSITORY / "examples/deploy/helm/registry/Chart.yaml"
    lines = f'version: {__version__.replace(".dev", "-dev")}\nappVersion: "{__version__}"\n'
    if pytestconfig.getoption("--rewrite"):
        chart.write_text(re.sub(r"version: .*\nappVersion: .*\n", lines, chart.read_text()))
    assert lines in chart.read_text(), "run this test with --rewrite"


def test_the_agent_knows_the_plugins_that_are_released_with_it() -> None:
    folders = {each.parent.name for each in REPOSITORY.glob("plugins/*/pyproject.toml")}
    assert folders - {"registry-agent-client"} == OUR_PACKAGES
