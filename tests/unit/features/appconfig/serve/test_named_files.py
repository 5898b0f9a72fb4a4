"""A reader gets only files whose change counts for it, on every route."""

import base64
import sys
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager
from importlib import import_module
from pathlib import Path, PurePosixPath
from typing import Any, NamedTuple

import pytest

from registry.errors import InvalidInput, NotFound
from registry.hooks import PluginContext, hookimpl
from registry.plugin_api import Api, Rule
from support.access.configured import after, get
from support.access.guarded import ROOT, Guarded, guarded_agent
from support.inputs.release_api import PLAN, apply, states
from support.timing.waiting import until
from support.upgrades.open_upgrade import founded_at

# Import the plugin from the source tree, so that the tests need no installation.
sys.path.insert(0, str(Path(__file__).resolve().parents[5] / "plugins/registry-spring-config"))

OWN = "web/prometheus.yml"
FILES = {"web/default.yaml": "a: 1", "web/prod.yaml": "a: 2", OWN: "scrape: 1"}
LINE = "- {path: web/prometheus.yml, app: web, format: whole}"
APPROVAL = "rollout: {approval: [prod]}\n"
WARNING = "X-Registry-Warning"


class Answer(NamedTuple):
    status: int
    text: str
    warning: str = ""


class Routes(NamedTuple):
    """Reads the application `web` in each way that a program can."""

    agent: Guarded
    api: Api

    async def _http(self, path: str) -> Answer:
        found = await self.agent.send(f"GET {path}")
        return Answer(found.status_code, found.text, found.headers.get(WARNING, ""))

    async def _listed(self, path: str) -> Answer:
        found = await self.agent.send(f"GET {path}")
        text = found.text
        if found.is_success:
            text = "".join(base64.b64decode(it["Value"]).decode() for it in found.json())
        return Answer(found.status_code, text, found.headers.get(WARNING, ""))

    async def _plugin(self, profiles: str, file: str = "") -> Answer:
        try:
            found = await self.api.configurations.get("web", [profiles], file=file)
        except (InvalidInput, NotFound) as error:
            return Answer(404 if isinstance(error, NotFound) else 422, str(error))
        return Answer(200, found.body.decode(), getattr(found, "warning", ""))

    async def file(self, name: str, profiles: str = "prod") -> Answer:
        """Return the answer for a file, on which all routes must agree."""
        key = f"kv/_appconfig/web/{profiles}/-/files/{name}"
        first = await self._http(f"appconfig/web?profile={profiles}&file={name}")
        others = [
            await self._http(f"{key}?raw"),
            await self._listed(f"{key}?recurse"),
            await self._http(f"/spring-config/web/{profiles}/main/{name}"),
            await self._plugin(profiles, name),
        ]
        assert {each.status for each in others} == {first.status}, name
        assert first.status == 404 or set(others) == {first}, name
        assert await self.agent.status(f"GET {key}?keys") == first.status, name
        return first

    async def values(self, profiles: str) -> list[Answer]:
        folder = f"kv/_appconfig/web/{profiles}/-"
        return [
            await self._http(f"appconfig/web?profile={profiles}"),
            await self._http(f"{folder}/config.yaml?raw"),
            await self._listed(f"{folder}/keys/?recurse"),
            await self._listed(f"{folder}/spring/web/?recurse"),
            await self._http(f"/spring-config/web-{profiles}.properties"),
            await self._plugin(profiles),
        ]


@asynccontextmanager
async def serving(**config: Any) -> AsyncIterator[Routes]:
    contexts: list[PluginContext] = []

    class Plugin:
        @hookimpl
        def registry_permissions(self) -> list[Rule]:
            return [Rule("key", "read", prefix="config/")]

        @hookimpl
        async def registry_start(self, context: PluginContext) -> None:
            contexts.append(context)

    plugins = {"mine": Plugin(), "spring-config": import_module("registry_spring_config")}
    async with guarded_agent(plugins, **config) as agent:
        await until(lambda: contexts)
        yield Routes(agent, contexts[0].api)


@pytest.fixture
async def routes() -> AsyncIterator[Routes]:
    async with serving() as running:
        yield running


async def follow(agent: Guarded, profiles: str = "prod") -> None:
    await agent.register("n1", "web")
    report = {"Instance": "web", "Node": "n1", "Profiles": profiles.split(",")}
    await agent.ok("PUT appconfig/web/running", body=report)


async def serve_now(agent: Guarded, files: Mapping[str, str]) -> None:
    made = await apply(agent, files, Now=True)
    assert not made["Stopped"]
    if "waiting" in states(made).values():
        approver = await agent.token(key="approvals/:write")
        await agent.ok(f"PUT release/approve/{made['Number']}", approver)


async def outlook(agent: Guarded, files: Mapping[str, str]) -> tuple[bool, bool]:
    """Whether a release of these files would need an approval, and a rollout."""
    planned = (await agent.ok(PLAN, body={"Files": files}))["Applications"]
    found = {it.get(key) for it in planned for key in ("State", "AfterApproval")}
    return "waiting" in found, "running" in found


async def test_the_refusal_has_the_line_that_protects_the_file(routes: Routes) -> None:
    agent = routes.agent
    await serve_now(agent, FILES | {"registry.yaml": APPROVAL})
    await follow(agent)
    refused = await routes.file("prometheus.yml")
    assert refused.status == 422
    assert refused.text.endswith(LINE)
    files = FILES | {"registry.yaml": f"{APPROVAL}files:\n  {LINE}"}
    await serve_now(agent, files)
    assert await routes.file("prometheus.yml") == Answer(200, "scrape: 1")
    assert await outlook(agent, files | {OWN: "scrap: 1"}) == (True, True)


@pytest.mark.parametrize(
    ("files", "name"),
    [
        (FILES, OWN),
        (FILES | {"web/schema.json": "{}"}, "schema.json"),
        (FILES | {"_shared/rules.json": "{}"}, "_shared/rules.json"),
        ({"application.yml": "a: 1", "web-dev.yml": "a: 2"}, "web-dev.yml"),
        (FILES, "default.yaml"),
        ({"application.yml": "a: 1", "log4j2.yml": "Configuration: {}"}, "log4j2.yml"),
    ],
)
async def test_each_line_makes_its_name_readable(
    routes: Routes, files: dict[str, str], name: str
) -> None:
    await serve_now(routes.agent, files)
    line = (await routes.file(name)).text.partition("registry.yaml: ")[2]
    assert "format: whole" in line
    await serve_now(routes.agent, files | {"registry.yaml": f"files:\n  {line}"})
    assert (await routes.file(name)).status == 200


@pytest.mark.parametrize(
    ("path", "neighbour", "name"),
    [
        (OWN, "web/rules/a.yml", "rules/a.yml"),
        ("web/prod.env", "web/prod/a.conf", "a.conf"),
        ("_shared/rules.json", "_shared/rules/a.conf", "rules/a.conf"),
        ("web/default.yaml", "web/rules/a.yml", "rules/a.yml"),
    ],
)
async def test_the_line_for_a_folders_only_file_keeps_its_subfolders(
    routes: Routes, path: str, neighbour: str, name: str
) -> None:
    files = {path: "", neighbour: "kept", "tools/lint/rules.txt": ""}
    if path != "web/default.yaml":
        files["web/default.yaml" if path.startswith("_") else "jobs/default.yaml"] = "a: 1"
    await serve_now(routes.agent, files)
    line = (await routes.file(path)).text.partition("registry.yaml: ")[2]
    await serve_now(routes.agent, files | {"registry.yaml": f"files:\n  {line}"})
    assert (await routes.file(name))[:2] == (200, "kept")
    assert await routes.agent.status("GET appconfig/tools") == 404


async def test_the_advice_on_merged_settings_names_a_format(routes: Routes) -> None:
    """Without a format, `-out=.env` writes JSON."""
    await serve_now(routes.agent, FILES)
    assert "-out=env=.env" in (await routes.file("default.yaml")).text


SPRING = {
    "registry.yaml": f"applications: [web]\n{APPROVAL}",
    "application.yml": "spring.profiles.group.prod: [db]",
    "web.yml": "# nothing yet",
    "web-prod.yml": "spring.config.import: lib/pool.yml",
    "web-db.yml": "a: 1",
    "lib/pool.yml": "b: 1",
}
HIDDEN_VALUE = {"web-db.yml": "a: 2\n---\na: 1"}


async def test_springs_files_of_settings_are_not_served_by_name(routes: Routes) -> None:
    await serve_now(routes.agent, SPRING)
    await follow(routes.agent)
    for name in SPRING.keys() - {"registry.yaml"}:
        refused = await routes.file(name)
        assert refused.status == 422, name
        advice = "-out", "/APP-PROFILES.yml", "/web-prod.yml", "out of the settings"
        assert all(each in refused.text for each in advice)
    assert "a: 1" in (await routes.agent.send("GET /spring-config/web-prod.yml")).text
    assert await outlook(routes.agent, SPRING | HIDDEN_VALUE) == (False, False)
    assert await outlook(routes.agent, SPRING | {"web-db.yml": "a: 2"}) == (True, True)


async def test_files_of_settings_from_a_lower_level_are_not_served_by_name_either() -> None:
    with founded_at(5):
        async with serving() as routes:
            await serve_now(routes.agent, SPRING)
            assert (await routes.file("application.yml")).status == 422
            await routes.agent.ok("PUT operator/finish-upgrade?force")
            assert (await routes.file("application.yml")).status == 422


ENV = {
    "web/default.env": "A=1\n",
    "web/prod.env": "B=1\n",
    "web/dev.env": "B=2\n",
    "registry.yaml": APPROVAL,
}
SAME_VALUES = {"web/prod.env": "B=$(touch ran)\nB=1\n"}


async def test_a_file_of_settings_is_served_by_name_only_as_a_whole_file(routes: Routes) -> None:
    await serve_now(routes.agent, ENV)
    await follow(routes.agent)
    refused = await routes.file("prod.env")
    assert refused.status == 422
    assert all(each in refused.text for each in ("-out", "no overrides or secrets"))
    assert await outlook(routes.agent, ENV | SAME_VALUES) == (False, False)

    line = refused.text.partition("registry.yaml: ")[2]
    await serve_now(routes.agent, files := ENV | {"registry.yaml": f"{APPROVAL}files:\n  {line}"})
    assert await routes.file("prod.env") == Answer(200, "B=1\n")
    assert (await routes.file("prod.env", "dev")).status == 404
    assert await outlook(routes.agent, files | SAME_VALUES) == (True, True)


async def test_two_spring_applications_can_each_add_their_line(routes: Routes) -> None:
    files = {"application.yml": "a: 1", "log4j2.yml": "Configuration: {}"}
    manifest = "files:"
    await serve_now(routes.agent, files)
    for app in "web", "shop":
        missing = await get(routes.agent, f"{app}?file=log4j2.yml")
        manifest += f"\n  {missing.text.partition('registry.yaml: ')[2]}"
        await serve_now(routes.agent, files | {"registry.yaml": manifest})
    for app in "web", "shop":
        assert (await get(routes.agent, f"{app}?file=log4j2.yml")).text == files["log4j2.yml"]


async def test_watches_and_commands_get_the_refusal(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    key = "_appconfig/web/prod/-/files/prometheus.yml"
    subjects = {"type": "key", "key": key}, {"type": "keyprefix", "prefix": key}
    watches = [each | {"token": ROOT, "args": ["true"]} for each in subjects]
    async with serving(watches=watches) as (agent, _):
        missing = await get(agent, "web?profile=prod&file=prometheus.yml")
        await serve_now(agent, FILES)
        woken = await get(agent, f"web?profile=prod&file=prometheus.yml&{after(missing)}")
        assert woken.status_code == 422
        await agent.until("agent/watches", lambda all_: str(all_).count(LINE) == len(watches))
        target = f"-file=prometheus.yml={tmp_path / 'out'}"
        assert await agent.run_command(ROOT, "appconfig render", "web", "-profile=prod", target)
        assert LINE in capsys.readouterr().err


# Generated changes

NAMES = ("prometheus.yml", "rules.json", "schema.json", "nginx.conf", "nginx-prod.conf")
PROFILES = ("prod", "dev", "eu")


class Layout(NamedTuple):
    manifest: str
    base: str
    settings: str  # the path of a profile's settings
    folders: tuple[str, ...]  # where a team might put a program's own files


LAYOUTS = {
    "folders": Layout("", "web/default.yaml", "web/{}.yaml", ("_shared/", "web/", "web/eu/")),
    "spring": Layout("applications: [web]", "application.yml", "web-{}.yml", ("", "web/")),
    "search paths": Layout(
        "applications: [web]\nsearch_paths: ['{app}', '{profile}/x']",
        "web/web.yml",
        "{}/x/web.yml",
        ("web/", "prod/x/", "dev/x/"),
    ),
    "rules": Layout(
        "files: [{path: base.yaml, app: web}, {path: 'env/{profile}.yml', app: web},"
        " {path: 'env/*.json', format: schema}, {path: 'etc/**', app: web, format: whole}]",
        "base.yaml",
        "env/{}.yml",
        ("env/", "etc/"),
    ),
}


def text_of(path: str, version: int) -> str:
    """Return content that is valid in each format, with a value that no other file hides."""
    return f'{{"{path.replace("/", "_").replace(".", "_")}": {version}}}'


def histories(layout: Layout, files: dict[str, str]) -> Iterator[dict[str, str]]:
    """Yield directories: each file is edited, and each name is added and moved to each folder."""
    for path in sorted(files.keys() - {"registry.yaml"}):
        yield (files := files | {path: text_of(path, 2)})
    for name in NAMES:
        text, kept = text_of(name, 1), files
        for version, folder in enumerate(layout.folders, 2):
            yield kept | {folder + name: text}
            yield kept | {folder + name: (text := text_of(name, version))}
        if name == "nginx.conf":  # it stays, and competes with its variant
            files = kept | {layout.folders[1] + name: text}
    yield files


@pytest.mark.slow
@pytest.mark.parametrize("profiles", ["default", "prod", "prod,eu"])
@pytest.mark.parametrize("layout", LAYOUTS.values(), ids=LAYOUTS.keys())
async def test_whatever_changes_for_a_reader_has_counted_for_it(
    routes: Routes, layout: Layout, profiles: str
) -> None:
    agent = routes.agent
    paths = [layout.base, *map(layout.settings.format, PROFILES)]
    first = {path: text_of(path, 1) for path in paths}
    first["registry.yaml"] = f"{layout.manifest}\nrollout: {{approval: ['{profiles}']}}"
    await serve_now(agent, first)
    await follow(agent, profiles)

    async def seen(names: list[str]) -> object:
        files = {name: await routes.file(name, profiles) for name in names}
        values = [each[:2] for each in await routes.values(profiles)]
        assert {status for status, _ in values} == {200}
        return values, {name: it.text for name, it in files.items() if it.status == 200}

    old = first
    outcomes = set()
    for new in histories(layout, first):
        changed = {path for path, _ in old.items() ^ new.items()}
        names = sorted({*changed, *(PurePosixPath(it).name for it in changed), "nginx.conf"})
        before = await seen(names)
        counted = await outlook(agent, new)
        await serve_now(agent, new)
        if is_changed := await seen(names) != before:
            assert counted == (True, True), changed
        outcomes.add((is_changed, counted))
        old = new
    assert outcomes >= {(True, (True, True)), (False, (False, False))}


# Parameters


async def test_a_misspelt_parameter_is_refused(routes: Routes) -> None:
    await serve_now(routes.agent, FILES)
    misspelt = {
        "profile": "profiles Profile PROFILES profile[] profil porfile proffile",
        "instance": "instances Instance instnce",
        "file": "files",
    }
    for meant, names in misspelt.items():
        for name in names.split():
            found = await get(routes.agent, f"web?{name}=prod")
            assert found.status_code == 400, name
            assert found.text == f"unknown parameter: {name}; did you mean {meant}?"


async def test_consuls_parameters_and_cache_busters_are_still_ignored(routes: Routes) -> None:
    await serve_now(routes.agent, FILES)
    names = """stale consistent cached max_stale index wait dc ns partition peer pretty raw recurse
        keys separator filter near node-meta flags tag passing hash merge-central-config
        _ t ts v r cb rand random nonce nocache no-cache cachebust cache_buster timestamp time
        refresh reload force fresh id mode none reporter instance_type 1700000000"""
    for name in names.split():
        found = await get(routes.agent, f"web?profile=prod&{name}")
        assert (found.status_code, found.json()) == (200, {"a": 2}), name


async def test_a_profile_of_another_folder_guards_a_files_variant(agent):
    names = "nginx.conf", "nginx-prod.conf", "prod/nginx.conf", "nginx-old.conf", "why-prod.txt"
    files = {f"web/{name}": name for name in names}
    await apply(agent, files | {"web/default.yaml": "", "jobs/prod.yaml": "a: 1"})
    dev = await agent.token(key="config/web/default/:read config/web/profile/dev/:read")
    prod = await agent.token(key="config/web/default/:read config/web/profile/prod/:read")
    for token, wanted in (dev, [200, 403, 403, 200, 200]), (prod, [200] * 5):
        assert [await agent.status(f"GET appconfig/web?file={it}", token) for it in names] == wanted
