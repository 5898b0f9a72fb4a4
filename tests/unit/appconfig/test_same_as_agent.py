"""For generated directories, `check` and `render -dir` agree with `apply` and an agent."""

import asyncio
import json
import random

import pytest

from registry.cli.main import main
from support.access.guarded import guarded_agent
from support.inputs.working_copies import write_files

SEEDS = range(8)
VALUES = [1, 70, 2.5, True, "text", "<a&b>", "é\u2028", "${port}", "007"]
WRITERS = {
    "yaml": lambda values: "".join(f"{name}: {text}\n" for name, text in values),
    "json": lambda values: "{" + ", ".join(f'"{name}": {text}' for name, text in values) + "}",
    "toml": lambda values: "".join(f"{name} = {text}\n" for name, text in values),
    "properties": lambda values: "".join(f"{name}={text}\n" for name, text in values),
    "env": lambda values: "".join(f"{name}={text}\n" for name, text in values),
    "ini": lambda values: "[main]\n" + "".join(f"{name} = {text}\n" for name, text in values),
}
RULES = """
files:
  - {path: "settings/{app}.base.*"}
  - {path: "settings/{app}/{profile}.*"}
  - {path: schema.json, app: web, format: schema}
  - {path: nginx.conf, app: web, format: whole}
"""
#: The stems of a layout's files of values, its formats, and the folder of its other files.
LAYOUTS = {
    "folders": (
        ["web/default", "web/prod", "web/eu", "_shared/default", "jobs/default"],
        WRITERS,
        "web/",
    ),
    "spring": (
        ["application", "web", "web-prod", "application-eu", "jobs"],
        ["yaml", "properties"],
        "",
    ),
    "rules": (["settings/web.base", "settings/web/prod", "settings/web/eu"], WRITERS, ""),
}
FORMS = [
    *([f"-format={name}"] for name in ("json", "yaml", "toml", "properties", "env")),
    ["-flat"],
    ["-origins", "-format=yaml"],
    ["-expand"],
    ["-file=nginx.conf"],
]


def generated(rng, layout, seed):
    stems, formats, folder = LAYOUTS[layout]
    files = {f"{folder}nginx.conf": "listen 80;"}
    for number, stem in enumerate(stems):
        format = list(formats)[(seed + number) % len(formats)]
        names = rng.sample(["pool", "host", "port", "debug"], rng.randint(1, 3))
        values = [(name, json.dumps(rng.choice(VALUES))) for name in names]
        files[f"{stem}.{format}"] = WRITERS[format](values)
    if rng.random() < 0.5:
        files[f"{folder}schema.json"] = '{"properties": {"pool": {"type": "number"}}}'
    if rng.random() < 0.3:
        files[rng.choice(list(files))] += rng.choice(
            ["\n<<<<<<< HEAD\n=======\n>>>>>>> b\n", "\n{["]
        )
    if layout == "rules":
        files["registry.yaml"] = RULES
    elif layout == "spring" and rng.random() < 0.5:
        files["registry.yaml"] = "applications: [web, jobs]"
    return files


@pytest.mark.parametrize("layout", LAYOUTS)
async def test_a_directory_gives_what_an_agent_gives(tmp_path, capfdbinary, layout):
    async def run(*words):
        capfdbinary.readouterr()
        return await asyncio.to_thread(main, words), capfdbinary.readouterr().out

    statuses = set()
    # A `-dev` agent would indent JSON.
    async with guarded_agent(
        arguments=("-server", "-bootstrap"), data_dir=tmp_path / "data", acl={}
    ) as agent:
        await agent.until("status/leader", bool)
        address = f"-http-addr=127.0.0.1:{agent.ports.http}"
        for seed in SEEDS:
            rng = random.Random(f"{layout} {seed}")
            root = str(write_files(tmp_path / str(seed), generated(rng, layout, seed)))
            checked, _ = await run("release", "check", root)
            applied, _ = await run("release", "apply", root, "-m=a", f"-repository={seed}", address)
            assert checked == applied, f"seed {seed}"
            statuses.add(checked)
            for form in rng.sample(FORMS, 5) if checked == 0 else ():
                profiles = rng.choice(["default", "prod", "prod,eu", "eu,prod", "prd"])
                words = "appconfig", "render", "web", f"-profile={profiles}", *form
                assert await run(*words, f"-dir={root}") == await run(*words, address), (
                    seed,
                    words,
                )
            await run("release", "remove", str(seed), address)
            assert await agent.ok("GET release/applications") == []
    assert statuses == {0, 1}
