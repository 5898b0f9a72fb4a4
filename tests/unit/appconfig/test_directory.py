"""A `Directory` gives the results of a first release to a real agent."""

import subprocess
import sys

import pytest

from registry.appconfig.directory import Directory
from registry.appconfig.documents.sources import Style
from registry.errors import FilesError, InvalidInput, NotFound
from registry.runtime.disk_tree import DiskTree
from support.inputs.release_api import APPLY, PLAN, apply, stops
from support.inputs.working_copies import write_files

FOLDERS = {
    "_shared/default.yaml": "log: info",
    "web/default.yaml": "price: 19.90\nurl: ${host}/a\nhost: h",
    "web/prod.toml": "price = 20",
    "web/eu.properties": "host=eu",
    "web/nginx.conf": "listen 80;",
    "jobs/default.json": '{"n": 1}',
}
SPRING = {"application.yml": "log: info", "web.yml": "a: 1", "web-prod.properties": "a=2"}
GUARDED = FOLDERS | {"registry.yaml": "rollout: {approval: [prod]}"}
SCHEMA = '{"properties": {"price": {"maximum": 19.95}}}'


def read(root, files):
    return Directory.read(DiskTree(write_files(root, files)))


def response_of(function, *arguments):
    try:
        return 200, function(*arguments)
    except (NotFound, InvalidInput) as error:
        return 404 if isinstance(error, NotFound) else 422, str(error).encode()


def test_applications_and_profiles_are_listed(tmp_path):
    directory = read(tmp_path, FOLDERS)
    listed = {app: directory.profiles(app) for app in directory.applications}
    assert listed == {"jobs": [], "web": ["eu", "prod"]}


@pytest.mark.parametrize("files", [FOLDERS, SPRING], ids=["folders", "spring"])
async def test_reads_equal_the_responses_of_an_agent(agent, tmp_path, files):
    directory = read(tmp_path / "config", files)
    await apply(agent, files)

    def document(app, profiles, style):
        return directory.render(app, [profiles], style).body

    for app, profiles in ("web", ""), ("web", "prod,eu"), ("web", "prd"), ("other", ""):
        path = f"GET appconfig/{app}?profile={profiles}"
        for name in "yaml", "properties":  # the HTTP pipeline would indent JSON
            response = await agent.send(f"{path}&format={name}")
            expected = response.status_code, response.content
            assert response_of(document, app, profiles, Style(name)) == expected
        for name in "nginx.conf", "default.yaml", "none.txt":
            response = await agent.send(f"{path}&file={name}")
            expected = response.status_code, response.content
            assert response_of(directory.whole_file, app, [profiles], name) == expected


@pytest.mark.parametrize(
    ("files", "stopped"),
    [
        (FOLDERS, {}),
        (GUARDED, {}),
        (FOLDERS | {"jobs/default.json": "{"}, {"jobs": "broken"}),
        (FOLDERS | {"web/schema.json": SCHEMA}, {"web": "invalid"}),
        (SPRING | {"web.yml": "a: ["}, {"web": "broken"}),
    ],
    ids=["good", "approval", "syntax", "schema", "spring"],
)
async def test_validation_stops_what_a_plan_stops(agent, tmp_path, files, stopped):
    problems, warnings = read(tmp_path / "config", files).validate()
    plan = await agent.ok(PLAN, body={"Files": files})
    assert {problem.application: problem.kind for problem in problems} == stops(plan) == stopped
    reasons = [stop["Reason"] for stop in plan["Stopped"]]
    assert ["; ".join(problem.errors) for problem in problems] == reasons
    assert warnings == plan["Warnings"]


@pytest.mark.parametrize(
    "files",
    [
        FOLDERS | {"registry.yaml": "rollout: {approval: [production]}"},
        FOLDERS | {"registry.yaml": "unknown: 1"},
        SPRING | {"application.yml": "a: ["},
    ],
    ids=["approval", "manifest", "shared file"],
)
async def test_validation_refuses_what_a_release_refuses(agent, tmp_path, files):
    with pytest.raises(InvalidInput) as raised:
        read(tmp_path / "config", files).validate()
    response = await agent.send(APPLY, body={"Files": files})
    assert (response.status_code, response.text) == (400, str(raised.value))


def test_a_comparison_lists_the_changes_of_each_profile(tmp_path):
    old = read(tmp_path / "old", FOLDERS)
    new = read(tmp_path / "new", FOLDERS | {"web/prod.toml": "price = 21"})
    (change,) = new.compare("web", old).changes
    assert (change.profile, change.name, change.old, change.new) == ("prod", "price", b"20", b"21")
    assert not new.compare("jobs", old).changed


def test_a_directory_that_is_moved_during_the_read_is_not_blamed_on_git(tmp_path, monkeypatch):
    root = write_files(tmp_path / "config", FOLDERS)
    (tmp_path / ".git").mkdir()
    run = subprocess.run

    def move_and_run(*arguments, **options):
        if root.exists():
            root.rename(tmp_path / "old")
        return run(*arguments, **options)

    monkeypatch.setattr(subprocess, "run", move_and_run)
    with pytest.raises(FilesError) as raised:
        DiskTree(root)
    assert str(raised.value).endswith(f"open {root}: no such file or directory")


def test_the_import_loads_no_parser_and_no_event_loop():
    code = "import sys, registry.appconfig.directory; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    assert not {"yaml", "tomli", "jsonschema_rs", "asyncio", "http"}.intersection(loaded)
