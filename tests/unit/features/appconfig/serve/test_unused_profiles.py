"""A profile that selects nothing is served, and reported."""

from pathlib import Path

import pytest

from support.access.guarded import ROOT, Guarded

FILES = {
    "web/default.yaml": "pool: 5",
    "web/prod.yaml": "pool: 50",
    "web/logback-eu-west.xml": "<configuration/>\n",
}
UNUSED = 'The profile "prood" selects no file and no value'
SUGGESTION = f"{UNUSED}; did you mean prod?"


async def release_files(agent: Guarded) -> None:
    await agent.ok("PUT release/apply", body={"Files": FILES})


pytestmark = pytest.mark.agent(prepare=release_files)


async def warning(agent: Guarded, path: str, token: str = ROOT) -> str:
    answer = await agent.send(f"GET {path}", token)
    assert answer.status_code == 200
    return answer.headers.get("X-Registry-Warning", "")


async def test_a_header_names_it_until_it_selects_something(agent: Guarded) -> None:
    for profiles in ("", "default", "prod", "prod,eu-west"):
        assert not await warning(agent, f"appconfig/web?profile={profiles}")
    assert await warning(agent, "appconfig/web?profile=prod,prood") == SUGGESTION
    assert await warning(agent, "kv/_appconfig/web/prood/-/config.json") == SUGGESTION
    assert "\\u20ac" in await warning(agent, "appconfig/web?profile=€")
    many = ",".join(f"{at}{'€' * 8}" for at in range(32))
    assert len(await warning(agent, f"appconfig/web?profile={many}")) < 500
    assert (
        await agent.run_command(ROOT, "release set", "-force", "-profile=prood", "web", "pool=1")
        == 0
    )
    assert not await warning(agent, "appconfig/web?profile=prood")


async def test_only_readable_profiles_are_named(
    agent: Guarded, capsys: pytest.CaptureFixture[str]
) -> None:
    await agent.register("n1", "web")
    await agent.ok("PUT appconfig/web/running", body={"Instance": "web", "Profiles": ["prood"]})
    default = "config/web/default/:read"
    some = await agent.token(
        key=f"{default} config/web/profile/prood/:read", service=":read", node=":read"
    )
    none = await agent.token(key=default, service=":read", node=":read")
    for token, wanted in ((ROOT, SUGGESTION), (some, f"{UNUSED}.")):
        assert await warning(agent, "appconfig/web?profile=prood", token) == wanted
    for token, wanted in ((ROOT, SUGGESTION), (some, f"{UNUSED}."), (none, None)):
        (instance,) = (await agent.ok("GET release/status/web", token))["Instances"]
        assert instance.get("Warning") == wanted
    assert await agent.run_command(ROOT, "release status", "web") == 0
    (row,) = (line for line in capsys.readouterr().out.splitlines() if " n1 " in line)
    assert row.endswith(SUGGESTION)


@pytest.mark.parametrize(("profile", "count"), [("prood", 1), ("prod", 0)])
async def test_render_logs_it_once(
    agent: Guarded, tmp_path: Path, capsys: pytest.CaptureFixture[str], profile: str, count: int
) -> None:
    outputs = (f"-file=logback-eu-west.xml={tmp_path / 'a.xml'}", f"-out={tmp_path / 'a.json'}")
    words = ("-cache=off", f"-profile={profile}", *outputs, "web")
    assert await agent.run_command(ROOT, "appconfig render", *words) == 0
    assert capsys.readouterr().err.count(SUGGESTION) == count


async def test_the_status_names_the_variables_that_a_program_misses(agent: Guarded) -> None:
    async def shown(token: str = ROOT, **names: list[str]) -> str:
        report = {"Instance": "web", "Release": 1, "Profiles": ["prod"]}
        await agent.ok("PUT appconfig/web/running", body=report | names)
        (instance,) = (await agent.ok("GET release/status/web", token))["Instances"]
        return str(instance.get("Warning", ""))

    await agent.register("n1", "web")
    assert await shown(Unfilled=["DB__HOST", "X_*"]) == "No value fills DB__HOST, X_* of -env."
    texts = ["PIN=hunter2", "a\nb", "A" * 129, "A", "B", "C"]
    assert await shown(ChangesLeftOut=texts) == "Changed, but left out by -env: A, B."
    for profile, is_shown in (("prod", True), ("test", False)):
        key = f"config/web/default/:read config/web/profile/{profile}/:read"
        token = await agent.token(key=key, service=":read", node=":read")
        assert bool(await shown(token, Unfilled=["A"])) == is_shown
    assert not await shown()
