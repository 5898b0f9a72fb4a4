"""Git applies each patch, and a release of the result must serve the same without overrides."""

from __future__ import annotations

import subprocess
from base64 import b64decode
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from registry.features.appconfig.files.content import digest_of
from support.access.guarded import Guarded, guarded_agent
from support.leaks.cluster import new_key, write_keys

SPRING = "a:\n  max-size: {}\n---\nspring.config.activate.on-profile: prod\nb: {}\n"
SECTIONS = "files: [{path: s.toml, app: web, sections: true}]"
#: Each file before and after; the overrides as `[PROFILE:]NAME=VALUE`; those that have to stay.
CASES: dict[str, tuple[dict[str, tuple[str, ...]], str, list[str]]] = {
    "yaml": (
        {
            "web/default.yaml": (
                "# größe\ndb:\n    pool: 5  # why\n\n# next\n"
                "to:\n- a\n- b # last\nx:\nl:\n- 1\nt: |\n  a\n",
                "# größe\ndb:\n    pool: 7  # why\n    tls:\n      mode: 'no'\n\n# next\n"
                "to:\n- a\n- c # last\nx: 1\nl: [2]\nt: b\n",
            ),
            "web/prod.yaml": ("db: {pool: 6}\r\nx: 0", "db: {pool: 9}\r\nx: 1\r\nz: 2"),
            "web/eu.yaml": ("", "x: 3\n"),
        },
        "prod:db.pool=9 db.pool=7 db.tls.mode=no to[1]=c x=1 prod:z=2 eu:x=3 l=[2] t=b",
        [],
    ),
    "json, toml and ini": (
        {
            "web/default.json": (
                '{\n\t// why\n\t"a":1,\n\t"b": {}\n}\n',
                '{\n\t// why\n\t"a":2,\n\t"b": {"c": "x"},\n\t"d": true\n}\n',
            ),
            "web/eu.toml": ('[s]\nk = "a #b" # why\n\n[t]\n', '[s]\nk = "c" # why\nm = 1\n\n[t]\n'),
            "web/prod.ini": ("; why\n[s]\nk: 1\n", "; why\n[s]\nk: 2\n"),
        },
        "a=2 b.c=x d=true eu:s.k=c eu:s.m=1 prod:s.k=2 prod:s.number=3",
        ["s.number"],
    ),
    "env": (
        {"web/default.env": ("export A=1 # why\n", 'export A=2 # why\nB="a;b"\n')},
        "A=2 B=a;b",
        [],
    ),
    "spring, whose common file other applications read": (
        {
            "application.yml": ("c: 1\n",),
            "web.yml": (SPRING.format(1, 1), SPRING.format("2\nc: 4", 3)),
            "web-eu.properties": ("# why\nd = 1\n", "# why\nd = \\u00e4\n"),
            "registry.yaml": ("profiles: [eu]",),
        },
        "a.maxSize=2 prod:b=3 c=4 eu:d=ä",
        [],
    ),
    "sections": (
        {
            "registry.yaml": (SECTIONS,),
            "s.toml": ("[default]\na = 1\n[prod]\na = 2\n", "[default]\na = 3\n[prod]\na = 3\n"),
        },
        "a=3",
        [],
    ),
    "an anchor, and a list of _shared": (
        {
            "_shared/default.yaml": ("to: [a, b]",),
            "web/default.yaml": ("a: &x {k: 1}\nb: *x\n", "a: &x {k: 1}\nb: *x\nc: 1\n"),
        },
        "a.k=2 to[0]=c c=1",
        ["a.k", "to[0]"],
    ),
}


@pytest.fixture
async def agent(tmp_path: Path) -> AsyncIterator[Guarded]:
    async with guarded_agent(secrets={"key_file": write_keys(tmp_path / "k", new_key())}) as it:
        yield it


def applied(repository: Path, files: dict[str, str], patch: str) -> dict[str, str]:
    root = repository / "config"
    for path, text in files.items():
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        (root / path).write_bytes(text.encode())
    subprocess.run(["git", "init", "-q"], cwd=repository, check=True)
    subprocess.run(["git", "apply"], input=b64decode(patch), cwd=root, check=True)
    return {str(it.relative_to(root)): it.read_bytes().decode() for it in root.rglob("*.*")}


def assignment(text: str, **more: Any) -> dict[str, Any]:
    profile, _, rest = text.rpartition(":")
    name, value = rest.split("=")
    return {"Application": "web", "Profile": profile, "Name": name, "Value": value, **more}


@pytest.mark.parametrize("case", CASES)
async def test_overrides_move_into_the_files(agent: Guarded, tmp_path: Path, case: str) -> None:
    async def served() -> list[Any]:
        return [await agent.ok(f"GET appconfig/web?profile={it}") for it in ("", "prod", "eu")]

    texts, overrides, staying = CASES[case]
    files = {path: each[0] for path, each in texts.items() if each[0]}
    await agent.ok("PUT release/apply", body={"Files": files})
    never = [assignment("pw=hunter2", Secret=True), assignment("own=1", Instance="web-1")]
    await agent.ok("PUT release/apply", body={"Set": [*never, *map(assignment, overrides.split())]})
    before = await served()

    found = await agent.ok("GET release/patch/web")
    files = applied(tmp_path, files, found["Patch"])
    assert files == {path: each[-1] for path, each in texts.items()}
    left = {"pw": "secret", "own": "instance"} | dict.fromkeys(staying, "file")
    assert {each["Name"]: each["Reason"] for each in found["LeftOut"]} == left
    await agent.ok("PUT release/apply", body={"Files": files})
    assert [each["Name"] for each in await agent.ok("GET release/overrides/web")] == list(left)
    assert await served() == before


async def test_a_patch_needs_read_on_the_shared_files(agent: Guarded) -> None:
    files = {"web/default.yaml": "a: 1", "_shared/default.yaml": "b: 1"}
    await agent.ok("PUT release/apply", body={"Files": files})
    assert await agent.ok("GET release/patch/web") == {"Patch": "", "LeftOut": [], "Shared": []}
    reader = await agent.token(key="config/web/:read")
    assert (await agent.send("GET release/patch/web", reader)).status_code == 403


async def test_a_patch_adds_empty_files_and_names_deleted_ones(
    agent: Guarded, tmp_path: Path
) -> None:
    kept, old, new = {"web/default.yaml": "a: 1"}, {"web/old.txt": ""}, {"web/new.txt": ""}
    await agent.ok("PUT release/apply", body={"Files": kept | old})
    edit = {"Application": "web", "Before": new | {"web/old.txt": digest_of(b"")}}
    await agent.ok("PUT release/apply", body={"Edit": edit, "Files": new})
    found = await agent.ok("GET release/patch/web")
    assert applied(tmp_path, kept | old, found["Patch"]) == kept | old | new
    assert [each["Name"] for each in found["LeftOut"]] == list(old)


OLD, MOVED_ON = {"web/prod.yaml": "a: 1\nb: 1\n"}, {"web/prod.yaml": "a: 1\nb: 2\n"}


@pytest.mark.parametrize(
    ("text", "later", "git"),
    [
        ("a: 2\nb: 1\n", [{"Files": MOVED_ON, "DropOverrides": True}, {"Rollback": 2}], MOVED_ON),
        ("a: 2\nb: 1\n", [{"Remove": ["web"]}, {"Rollback": 2}], OLD),
        ("a: 1 # why\nb: 1\n", [{"Set": [assignment("prod:a=2")]}], OLD),
    ],
    ids=["dropped and restored", "removed and restored", "a comment beside an override"],
)
async def test_git_is_refused_until_it_has_the_patch(
    agent: Guarded, tmp_path: Path, text: str, later: list[Any], git: dict[str, str]
) -> None:
    edit = {"Application": "web", "Before": {it: digest_of(OLD[it].encode()) for it in OLD}}
    for body in {"Files": OLD}, {"Edit": edit, "Files": dict.fromkeys(OLD, text)}, *later:
        await agent.ok("PUT release/apply", body=body)
    refused = await agent.send("PUT release/apply", body={"Files": git, "Retry": True})
    assert "would undo an edit" in refused.text
    files = applied(tmp_path, git, (await agent.ok("GET release/patch/web"))["Patch"])
    made = await agent.ok("PUT release/apply", body={"Files": files})
    assert made["Unaffected"] == ["web"]
    assert await agent.ok("GET appconfig/web?profile=prod") == {"a": 2, "b": 1}


async def test_a_plan_says_that_an_override_replaces_an_edit(agent: Guarded) -> None:
    edit = {"Application": "web", "Before": {it: digest_of(OLD[it].encode()) for it in OLD}}
    override = {"Set": [assignment("prod:b=3")]}
    for body in {"Files": OLD}, override, {"Edit": edit, "Files": MOVED_ON}:
        await agent.ok("PUT release/apply", body=body)
    plan = await agent.ok("PUT release/plan", body={"Files": {"web/prod.yaml": "a: 1\nb: 3\n"}})
    assert not plan["Errors"]
    assert "replaces an edit of web/prod.yaml" in plan["Warnings"][0]
