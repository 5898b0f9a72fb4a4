"""`registry release`: directories of files, and the commands with a real agent."""

import io
import json
import random
import re
import shutil
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from registry.cli import output
from registry.cli.release import apply as apply_module
from registry.cli.release import outcomes
from registry.cli.table import COMMANDS
from registry.runtime.disk_tree import remote_name
from registry.testing.command_line import RunCommand, Stub, command_process
from registry.testing.process import AgentProcess, wait_until
from support.access.guarded import ROOT, guarded_thread
from support.agents.services import register
from tools.docs.manual import DOCS


@pytest.fixture
def registry(registry: RunCommand, tmp_path: Path) -> RunCommand:
    """The tests share an agent, so each directory is a repository of its own."""

    def run(*words: str, stdin: bytes = b"") -> Any:
        is_named = any(word.startswith("-repository") for word in words)
        if words[:2] in (("release", "plan"), ("release", "apply")) and not is_named:
            words = (*words[:2], f"-repository={tmp_path.name}", *words[2:])
        return registry(*words, stdin=stdin)

    return run


def directory(files: dict[str, str]) -> Path:
    for name, text in files.items():
        Path("config", name).parent.mkdir(parents=True, exist_ok=True)
        Path("config", name).write_text(text)
    return Path("config")


def number_of(done: Any) -> int:
    return int(re.findall(r"Release (\d+)", done.out)[-1])


def test_files_are_sent_once_and_exported_byte_for_byte(
    registry: RunCommand, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = {
        "bytes/default.yaml": "z: 1.10  # why\na: ${PORT:8080}",
        "bytes/test.json": '\ufeff{"a": null,\r\n"b": 1}',
        "bytes/logback.xml": "<configuration/>",
    }
    sent = []
    send = apply_module.send
    monkeypatch.setattr(apply_module, "send", lambda *it: sent.extend(it[2]["Binary"]) or send(*it))
    registry("release", "apply", str(directory(files)), "-m=first")
    sent.clear()
    directory(added := {"bytes/dev.env": "http_proxy=x"})
    made = json.loads(registry("release", "apply", "config", "-m=more", "-format=json").out)
    assert set(sent) == set(added)
    registry("release", "export", str(made["Number"]), "out")
    for name, text in (files | added).items():
        assert Path("out", name).read_bytes() == text.encode()


@pytest.mark.parametrize(
    ("files", "error"),
    [
        ({}, "no such file or directory"),
        ({"README.md": ""}, "application"),
        ({"web/default.yaml": "a: 1\nb: ["}, "web/default.yaml"),
    ],
)
def test_a_wrong_directory_gets_one_line(
    registry: RunCommand, files: dict[str, str], error: str
) -> None:
    done = registry("release", "plan", str(directory(files)))
    assert (done.status, done.err.count("\n")) == (1, 1)
    assert error in done.err


@pytest.mark.parametrize("private", ["../private", ".ssh/config"])
def test_a_link_to_a_private_file_is_not_read(registry: RunCommand, private: str) -> None:
    root = directory({"web/default.yaml": "", private: "TOKEN=1"})
    (root / "web/prod.env").symlink_to(f"../{private}")
    assert "links to a file outside" in registry("release", "plan", "config").err


def test_a_link_to_a_hidden_folder_is_left_out(registry: RunCommand) -> None:
    root = directory({"linked/default.yaml": "a: 1", ".tools/default.yaml": "token: 1"})
    (root / "tools").symlink_to(".tools")
    done = registry("release", "plan", "config")
    assert (done.status, "token" in done.out, "left out" in done.err) == (2, False, True)


@pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")
def test_a_release_has_its_commit_and_no_ignored_file(registry: RunCommand) -> None:
    directory({"git/default.yaml": "a: 1", "git/local.env": "PW=x", ".gitignore": "local.env"})
    git = ["git", "-C", "config", "-c", "user.name=a", "-c", "user.email=a@example.com"]
    for words in ("init", "add .", "commit --no-gpg-sign -m first", "rev-parse HEAD"):
        head = subprocess.check_output([*git, *words.split()], text=True).strip()
    done = registry("release", "apply", "config", "-m=first")
    shown = registry("release", "show", str(number_of(done))).out
    assert ("git/local.env" in done.err, f"{head}\n" in shown, "PW" in shown) == (True, True, False)
    directory({"git/default.yaml": "a: 2"})
    number = number_of(registry("release", "apply", "config", "-m=x"))
    assert f"{head}-dirty" in registry("release", "show", str(number)).out


@pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")
@pytest.mark.parametrize(
    ("variable", "value", "words"),
    [("GIT_TEST_ASSUME_DIFFERENT_OWNER", "1", "safe.directory"), ("PATH", "/none", "nstall git")],
)
def test_nothing_is_sent_if_git_fails_in_its_work_tree(
    registry: RunCommand, monkeypatch: pytest.MonkeyPatch, variable: str, value: str, words: str
) -> None:
    directory({"failing/default.yaml": "a: 1"})
    with monkeypatch.context() as patched:
        patched.setenv(variable, value)
        assert registry("release", "plan", "config").status == 2  # here it needs no git
    subprocess.check_call(["git", "init", "-q"])
    monkeypatch.setenv(variable, value)
    done = registry("release", "plan", "config")
    assert (done.status, words in done.err, done.err.count("\n")) == (1, True, 1)


@pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")
@pytest.mark.parametrize("place", ["../.gitignore", ".gitignore", "copied/.gitignore"])
def test_a_copy_without_its_history_still_ignores_files(
    registry: RunCommand, monkeypatch: pytest.MonkeyPatch, place: str
) -> None:
    directory({"copied/default.yaml": "a: 1", "copied/local.env": "PW=x", place: "local.env"})
    done = registry("release", "plan", "config")
    assert (done.status, "copied/local.env" in done.err, "PW" in done.out) == (2, True, False)
    monkeypatch.setenv("PATH", "/none")
    assert registry("release", "plan", "config").status == 1


@pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")
def test_a_directory_below_an_ignored_folder_is_taken_whole(registry: RunCommand) -> None:
    directory({"build/out/built/default.yaml": "a: 1", ".gitignore": "build/"})
    subprocess.check_call(["git", "init", "-q"])
    assert registry("release", "plan", "config/build/out").status == 2


@pytest.mark.parametrize(
    ("ssh", "https"),
    [
        ("ssh://git@bb.corp:7999/p/a.git", "https://bb.corp/scm/p/a.git"),
        ("git@ssh.dev.azure.com:v3/org/p/a", "https://org@dev.azure.com/org/p/_git/a"),
    ],
)
def test_a_host_with_two_spellings_gives_one_name(ssh: str, https: str) -> None:
    assert remote_name(ssh) == remote_name(https) != remote_name(https.replace("/p/", "/q/"))


@pytest.mark.parametrize(
    "url",
    [
        "git@example.com:Shop/config.git",
        "example.com:/shop/config",
        "ssh://git@example.com:2222/shop/config.git/",
        "https://user:hunter2@Example.com/shop/config\n",
        "https://user:hun/t@e?r:2@example.com:443/shop/config.git",
        "https://example.com/shop/config?token=hunter2",
    ],
)
def test_a_remote_has_one_name_without_credentials(url: str) -> None:
    assert remote_name(url) == "example.com/shop/config"


@pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")
def test_git_tells_two_directories_of_one_name_apart(registry: RunCommand, cli: RunCommand) -> None:
    def apply(team: str, *flags: str) -> Any:
        return cli("release", "apply", f"config/{team}/config", "-m=x", *flags)

    for team in ("red", "blue"):
        directory({f"{team}/config/{team}/default.yaml": "a: 1"})
        for words in ("init -q", f"remote add origin https://me:hunter2@example.com/{team}.git"):
            subprocess.check_call(["git", "-C", f"config/{team}", *words.split()])
        assert "No longer" not in apply(team).out
    status = cli("release", "status", "-format=json").out
    assert ('"example.com/red/config"' in status, "hunter2" in status) == (True, False)

    directory({"blue/config/red/default.yaml": "a: 2"})
    refused = apply("blue")
    assert (refused.status, "example.com/red/config already has red" in refused.err) == (1, True)
    assert "Taken over from another repository: red." in apply("blue", "-take-over").out
    assert "Left alone, because another repository has taken over: red." in apply("red").out
    assert "has removed blue, red" in cli("release", "remove", "example.com/blue/config").out


def test_the_help_starts_with_the_commands_of_the_guide(cli: RunCommand) -> None:
    guide = re.findall(r"\| `registry release (\w+)", (DOCS / "config-server.md").read_text())
    listed = re.findall(r"(?m)^    (\w+)", cli("release", "-h").out)
    assert listed[:7] == guide[:7]
    assert sorted(listed) == [it.split()[1] for it in COMMANDS if it.startswith("release ")]


def test_init_proposes_a_manifest_that_works(registry: RunCommand) -> None:
    directory({"Api/appsettings.json": '{"A": 1}', "Api/appsettings.Staging.json": '{"A": 2}'})
    assert "release init" in registry("release", "plan", "config").err
    assert "dotnet" in registry("release", "init", "config", "-framework=net").err
    done = registry("release", "init", "config", "-framework=dotnet")
    assert (done.status, done.out.startswith("Took the directory for dotnet")) == (0, True)
    assert "Api (Staging)\n  + A: 2\n" in registry("release", "plan", "config").out
    assert "exists" in registry("release", "init", "config").err


def standing(app: str, state: str, **fields: Any) -> dict[str, Any]:
    """It serves as a standing and as a rollout."""
    found = {"Application": app, "Release": 7, "State": state, "Reason": "why", "Paused": False}
    found |= {"Instances": [], "Gaps": [], "Steps": [], "Taken": 0, "Ready": 0, "Terms": None}
    found |= dict.fromkeys(("Time", "Message", "Until", "Phase", "Held", "RequestedBy"), "")
    return found | dict.fromkeys(("Withdrawn", "Removed", "MayApprove"), False) | fields


def release_of(*standings: dict[str, Any]) -> dict[str, Any]:
    found = {"Number": 7, "Index": 1, "Author": None, "Head": True, "Purged": False}
    texts = dict.fromkeys(("Message", "Commit", "CommitAuthor", "Repository"), "")
    return found | texts | {"Time": "2025-01-31T10:00:00Z", "Applications": list(standings)}


def test_a_state_of_a_newer_agent_is_listed_but_is_no_success(cli: RunCommand, stub: Stub) -> None:
    release = release_of(standing("web", "frozen"))
    stub.answer("GET /v1/release/list", [release])
    stub.answer("GET /v1/release/state/7", release)
    assert "frozen (web)" in cli("release", "list").out
    done = cli("release", "wait", "7")
    assert (done.status, "unknown state 'frozen'" in done.err) == (1, True)


@pytest.mark.parametrize(
    ("states", "status"),
    [
        ("applied promoted", 0),
        ("promoted untried", 5),
        ("untried replaced", 4),
        ("replaced unconfirmed", 3),
        ("promoted failed untried", 3),
        ("aborted", 3),
    ],
)
def test_the_worst_outcome_is_the_exit_status(
    cli: RunCommand, monkeypatch: pytest.MonkeyPatch, states: str, status: int
) -> None:
    apps = [standing(f"app-{state}", state) for state in states.split()]
    answer = apps[0] | release_of(*apps)
    monkeypatch.setattr(outcomes.Follower, "_read", lambda *_, **__: (answer, 1))
    done = cli("release", "wait", "7")
    assert (done.status, "Success" in done.out, "-now" in done.out) == (status, not status, False)
    assert all(each["Application"] in done.out for each in apps)


def test_an_interrupted_wait_says_that_the_rollout_continues(
    cli: RunCommand, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read(follower: object, path: str, index: int) -> Any:
        if index:
            raise KeyboardInterrupt
        return release_of(standing("a", "running"), standing("b", "running")), 1

    monkeypatch.setattr(outcomes.Follower, "_read", read)
    done = cli("release", "wait", "7")
    assert (done.status, "continues: use `registry release wait 7`" in done.err) == (130, True)
    assert done.out == "Release 7: rolling out (a, b)\n"


def test_a_terminal_gets_one_live_line(monkeypatch: pytest.MonkeyPatch) -> None:
    class Screen(io.BytesIO):
        def isatty(self) -> bool:
            return True

    def held(*steps: str) -> Any:
        listed = [{"Step": 1, "Name": "1", "Count": 1, "State": each} for each in steps]
        return standing("web", "running", Held="why", Taken=1, Steps=listed)

    first = held("current", "pending")
    last = standing("web", "aborted")
    answers = [release_of(first), first, held("done", "current"), last]
    answers.append(release_of(last))
    monkeypatch.setattr(outcomes.Follower, "_read", lambda *_, **__: (answers.pop(0), 1))
    monkeypatch.setattr(sys, "stdout", output._Terminal(screen := Screen()))
    outcomes.Follower(SimpleNamespace(wants_json=False), 7).wait(["running"])
    lines = screen.getvalue().split(b"\r\x1b[K")
    assert lines[1:3] == [
        b"web, step 1 of 2: release 7 is on 1 canary; waiting: why",
        b"web, step 2 of 2: release 7 is on 1 instance; waiting: why",
    ]


def test_a_shared_change_of_many_applications_is_told_once(registry: RunCommand) -> None:
    directory({f"many{at:02}/default.yaml": "a: 1" for at in range(40)})
    directory({"_shared/default.yaml": "b: 1"})
    registry("release", "apply", "config", "-m=first")
    directory({"_shared/default.yaml": "b: 2"})
    for words in (["plan", "config"], ["apply", "config", "-m=shared"]):
        out = registry("release", *words).out
        assert (out.count("b: 1 -> 2"), "and 35 more" in out, out.count("\n") < 10) == (
            1,
            True,
            True,
        )
    assert "many07" not in registry("release", "status").out
    registry("release", "rollback", "many07")
    assert re.search(r"many07 .* files held after a rollback", registry("release", "status").out)
    registry("release", "remove", Path.cwd().name)


def test_a_stopped_application_fails_the_command_and_others_go_on(registry: RunCommand) -> None:
    directory({"whole/default.yaml": "a: 1", "broken/default.yaml": "a: 1"})
    registry("release", "apply", "config", "-m=first")
    directory({"whole/default.yaml": "a: 2", "broken/default.yaml": "a: ["})
    assert registry("release", "plan", "config").status == 1
    assert registry("release", "plan", "config", "-app=whole").status == 2
    done = registry("release", "apply", "config", "-m=second")
    assert (done.status, "Success" in done.out, "served to whole" in done.out) == (1, False, True)
    assert done.err.startswith("Error! Nothing changes for broken: broken/default.yaml")
    assert "newest files are not served" in registry("release", "status", "broken").out

    shutil.rmtree("config/broken")
    assert "served until -prune: broken." in registry("release", "apply", "config", "-m=x").out
    assert "has removed broken" in registry("release", "apply", "config", "-m=x", "-prune").out
    assert registry("appconfig", "render", "broken").status == 1


@pytest.mark.parametrize("own", ["{0}/default.yaml", "{0}/{0}.yml"], ids=["folders", "spring"])
def test_the_files_of_another_application_do_not_block_one(registry: RunCommand, own: str) -> None:
    root = directory({own.format(app): "server.port: 1" for app in ("light", "heavy")})
    directory({"registry.yaml": "applications: [light, heavy]"})
    (root / "heavy/geo.mmdb").write_bytes(random.randbytes(1500 << 10))
    assert "heavy/geo.mmdb (1500 KiB)" in registry("release", "plan", "config").err
    (root / "heavy/dangling").symlink_to("nowhere")
    assert registry("release", "apply", "config", "-app=light", "-m=x").status == 0
    assert registry("release", "plan", "config", "-app=heavy").status == 1
    shutil.rmtree(root / "heavy")
    assert "light (" not in registry("release", "plan", "config").out  # it has all its files
    registry("release", "remove", Path.cwd().name)


def test_an_empty_base_allows_no_change(registry: RunCommand) -> None:
    directory({"till/default.yaml": "pool: 5"})
    apply = ("release", "apply", "config", "-m", "first")
    refused = registry(*apply, "-base=")
    assert (refused.status, "-base is empty" in refused.err) == (1, True)
    assert "Success!" in registry(*apply).out
    assert registry(*apply, "-base=") == (0, "No changes.\n", "")


def test_a_missing_space_in_yaml_is_named(registry: RunCommand) -> None:
    directory({"typo/default.yaml": "currency:USD"})
    assert "write `name: value`, with a space" in registry("release", "plan", "config").err


def test_set_says_that_it_reads_no_file(registry: RunCommand) -> None:
    directory({"poster/default.yaml": "banner: a"})
    registry("release", "apply", "config", "-m", "first")
    result = registry("release", "set", "poster", "banner=@file")
    assert (result.status, "banner gets the text @file itself" in result.err) == (0, True)


def test_plan_apply_and_rollback(registry: RunCommand) -> None:
    directory({"shop/default.yaml": "pool: 5", "shop/prod.yaml": "url: db"})
    done = registry("release", "apply", "config", "-m", "first", "-format=json")
    assert done.status == 0, done.err
    first = json.loads(done.out)["Number"]
    same = registry("release", "plan", "config")
    assert (same.status, same.out.endswith("No changes.\n"), "shop/prod.yaml (" in same.out) == (
        0,
        True,
        True,
    )

    directory({"shop/default.yaml": "pool: 6"})
    plan = registry("release", "plan", "config")
    assert plan.status == 2
    assert "shop (default), shop (prod)\n  ~ pool: 5 -> 6\n" in plan.out
    base = re.findall(r"-base=(\w+)", plan.out)[0]
    assert f"Success! Release {first + 1}" in registry("release", "apply", "-m=more", "config").out
    assert registry("release", "diff", str(first + 1)).out.startswith(
        "Files\n  ~ shop/default.yaml\nshop (default), shop (prod)\n  ~ pool: 5 -> 6\n"
    )
    assert "since the plan" in registry("release", "apply", f"-base={base}", "-m=x", "config").err

    by_number = registry("release", "rollback", str(first + 1))
    assert (by_number.status, "Name an application" in by_number.err) == (1, True)
    idle = registry("release", "rollback", "shop", f"-to={first + 1}")
    assert (idle.status, "Nothing was rolled back" in idle.err) == (1, True)
    assert registry("release", "rollback", "shop").status == 0
    repeated = registry("release", "apply", "config", "-m=again")
    refused = registry("release", "resume", "shop")
    assert (repeated.status, refused.status, "resume" in repeated.err) == (3, 1, False)
    for text in (repeated.err, refused.err, registry("release", "status", "shop").out):
        assert "still have a rolled-back value in pool" in text
    assert json.loads(registry("appconfig", "render", "shop").out) == {"pool": 5}
    listed = registry("release", "list", "-app=shop").out.splitlines()
    assert listed[1].endswith("Roll back shop")
    assert "# shop/default.yaml\npool: 6\n" in registry("release", "show", str(first + 1)).out
    assert f"release {first + 2}" in registry("release", "status", "shop").out
    assert registry("release", "status", "shpo").err.startswith(
        "There is no configuration for shpo"
    )
    assert "is not empty" in registry("release", "export", str(first), "config").err
    assert registry("release", "export", str(first), "exported").status == 0
    assert "served" in registry("release", "purge", str(first + 2)).err
    assert "~ pool: 5 -> 7" in registry("release", "set", "shop", "-profile=prod", "pool=7").out
    assert re.search(r"pool +7 +shop \(prod\)", registry("release", "status", "shop").out)
    assert "~ pool: 7 -> 5" in registry("release", "unset", "shop", "-profile=prod", "pool").out
    unchanged = registry("release", "set", "shop", "pool=5")
    assert (unchanged.status, "pool=5 of shop (all profiles) will be set." in unchanged.out) == (
        0,
        True,
    )
    masked = registry("release", "diff", str(first + 5))
    assert masked.out == "Override pool=5 of shop (all profiles) is set.\n"
    assert registry("release", "remove", Path.cwd().name).status == 0
    assert registry("release", "purge", str(first), str(first + 1)).status == 0
    assert registry("release", "list", "-app=shop").out.count(", purged") == 2


def test_a_diff_with_hidden_changes_does_not_deny_them(cli: RunCommand, stub: Stub) -> None:
    nothing = {"Files": [], "Changes": [], "Overrides": [], "Lines": [], "Warnings": []}
    stub.answer("GET /v1/release/diff/2", nothing | {"More": True})
    stub.answer("GET /v1/release/state/2", release_of())
    assert cli("release", "diff", "2").out.startswith("Some changes may be missing")


@pytest.mark.parametrize(
    ("flag", "error"),
    [
        *(
            (f"-steps={each}", "is not a valid step")
            for each in ("0", "0%", "101%", "0.5", "all,1", "profile:staging")
        ),
        *((f"-steps={each}", "takes a list") for each in ("", "1,")),
        ("-bake=25h", "between 1ms and 24h"),
        ("-bake=5m -now", "-now skips the rollout"),
    ],
)
def test_wrong_terms_make_no_release(registry: RunCommand, flag: str, error: str) -> None:
    done = registry("release", "set", "web", "a=1", *flag.split())
    assert (done.status, error in done.err) == (1, True)


@pytest.mark.slow
def test_rollouts_on_a_program_under_exec(registry: RunCommand, agent: AgentProcess) -> None:
    def apply(pool: int, *flags: str) -> Any:
        directory({"tried/default.yaml": f"pool: {pool}"})
        return registry("release", "apply", "config", "-m=try", *flags)

    def reported() -> Any:
        return agent.client.get("/v1/release/status/tried").json()["Instances"][0].get("Release")

    first = json.loads(apply(1, "-format=json").out)["Number"]
    register(agent.client, "tried")
    Path("pool").touch()
    words = ["appconfig", "exec", "tried", "-instance=tried", "-settle=0"]
    words += ["-env=POOL", "-cache=off", "--", "sh", "-c", "echo $POOL >pool; exec sleep 600"]
    with command_process(agent, *words) as program:
        try:
            wait_until(lambda: reported() == first, "the first report")
            good = apply(2, "-bake=1ms")
            assert (good.status, "applied the release; it has no check" in good.out) == (0, True)
            assert "tried: not fully tested for 1 instance: no health check" in good.out

            assert apply(3, "-detach").status == 0
            wait_until(lambda: reported() == first + 2, "the report of the canary")
            wait_until(lambda: Path("pool").read_text() == "3\n", "the program with the canary")
            status = registry("release", "status", "tried").out
            assert ("is on 1 instance;" in status, "tried (canary)" in status) == (True, True)
            assert registry("release", "pause", "tried").status == 0
            assert apply(3).status == 4
            assert " paused (tried)" in registry("release", "list", "-app=tried").out
            assert registry("release", "rollback", "tried", "-m=too slow").status == 0
            wait_until(lambda: reported() == first + 1, "the former release")
        finally:
            program.terminate()
            program.wait()
    waited = registry("release", "wait", str(first + 2))
    assert (waited.status, waited.out.splitlines()[0]) == (
        3,
        f"tried is on release {first + 1}. Release {first + 2} was rolled back: too slow",
    )
    assert "rolled back" in registry("release", "list", "-app=tried").out.splitlines()[1]

    apply(2)
    assert "The hold of tried has ended" in registry("release", "resume", "tried").out
    apply(4, "-now")
    assert registry("appconfig", "render", "tried", "-instance=tried", "-report").status == 0
    assert reported() == first + 4


def test_a_release_that_nobody_tries_is_no_success(registry: RunCommand) -> None:
    root = directory({"lines/default.yaml": "a: 1", "lines/n.conf": "good\n"})
    registry("release", "apply", "config", "-m=x")
    registry("services", "register", "-name=lines")
    (root / "lines/n.conf").write_bytes(b"evil\r\x1b[2K\0\xe9\n")
    assert "lines: would be served without canaries" in registry("release", "plan", "config").out
    done = registry("release", "apply", "config", "-m=x", "-detach")
    registry("services", "deregister", "-id=lines")
    assert (done.status, "not tried" in done.out, "Success" in done.out) == (5, True, False)
    shown = registry("release", "diff", str(number_of(done))).out
    assert "-good\n+evil\\r\\x1b[2K\\x00\\xe9\n" in shown


def test_two_applications_wait_for_one_approval(
    cli: RunCommand, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = {"a/default.yaml": "n: 1", "b/default.yaml": "n: 1"}
    with guarded_thread(tmp_path, "n1", "-dev") as agent:
        monkeypatch.setenv("REGISTRY_HTTP_ADDR", agent.address)
        monkeypatch.setenv("REGISTRY_HTTP_TOKEN", agent.token(key="config/:write", service=":read"))
        cli("release", "apply", str(directory(files)), "-m=first")
        directory({"registry.yaml": "rollout: {approval: true}", "a/default.yaml": "n: 2"})
        instance = {"Node": "x", "Address": "127.0.0.9", "Service": {"Service": "a", "ID": "a"}}
        agent.ok("PUT catalog/register", body=instance)
        agent.ok("PUT appconfig/a/running", body={"Instance": "a", "Node": "x", "Release": 1})
        done = cli("release", "apply", "config", "-m=second", "-steps=all", "-bake=1h")
        assert (done.status, "Release 2 waits for approval\n" in done.out) == (4, True)
        assert cli("release", "status").out.count("release 2 is waiting for approval") == 2
        assert cli("release", "approve", "2").status == 1

        monkeypatch.setenv("REGISTRY_HTTP_TOKEN", ROOT)
        shown = cli("release", "diff", "2").out
        assert "a waits for `registry release approve 2` (asked by" in shown
        assert "steps all, bake 1h0m0s, grace 30s, timeout 2m0s" in shown
        assert "with no rollout" in shown
        approved = cli("release", "approve", "2").out
        assert ("served to b" in approved, "being rolled out to a" in approved) == (True, True)
        assert cli("release", "promote", "a").status == 0
        assert cli("release", "wait", "2").status == 0


def test_an_override_changes_its_type_only_as_json(registry: RunCommand) -> None:
    registry("release", "apply", str(directory({"typed/default.yaml": "a: 1\nb: x"})), "-m=x")
    refused = registry("release", "set", "typed", "a=auto")
    assert (refused.status, "-json" in refused.err) == (1, True)
    done = registry("release", "set", "typed", "-json", 'a="123"', "b=[1]")
    assert ('a: 1 -> "123"' in done.out, "b=[1]" in done.out) == (True, True)
    assert "double quotes" in registry("release", "set", "typed", "-json", "a=auto").err


def test_a_second_directory_without_a_name_is_told_to_get_one(registry: RunCommand) -> None:
    for repository, is_advised in ("default", True), ("named", False):
        for team in "ab":
            directory({f"{repository}/{team}/{repository}-{team}/default.yaml": "a: 1"})
            path = f"config/{repository}/{team}"
            out = registry("release", "apply", path, f"-repository={repository}", "-m=x").out
        assert f"served until -prune: {repository}-a." in out
        assert ("name this one with -repository" in out) == is_advised


def test_why_lists_the_last_releases(registry: RunCommand, agent: AgentProcess) -> None:
    for value in 1, 2:
        directory({"ailing/default.yaml": f"a: {value}"})
        registry("release", "apply", "config", f"-m=value {value}")
    registry("release", "rollback", "ailing")
    service = {"Name": "ailing", "Check": {"TTL": "1h"}}
    agent.client.put("/v1/agent/service/register", json_body=service)
    wait_until(lambda: "Last releases of ailing" in registry("why", "ailing").out, "the instance")
    assert re.search(r"  rolled back .*value 2", registry("why", "ailing").out)
