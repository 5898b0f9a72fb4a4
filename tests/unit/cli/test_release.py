"""`registry release`: directories of files, and the commands with a real agent."""

from __future__ import annotations

import io
import json
import re
import shutil
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from registry.cli import output
from registry.cli.release import making, reading, rollouts
from registry.testing.command_line import RunCommand, command_process
from registry.testing.process import AgentProcess, wait_until


def directory(files: dict[str, str]) -> Path:
    for name, text in files.items():
        Path("config", name).parent.mkdir(parents=True, exist_ok=True)
        Path("config", name).write_text(text)
    return Path("config")


def test_files_are_sent_once_and_exported_byte_for_byte(
    registry: RunCommand, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = {
        "bytes/default.yaml": "z: 1.10  # why\na: ${PORT:8080}",
        "bytes/test.json": '\ufeff{"a": null,\r\n"b": 1}',
        "bytes/logback.xml": "<configuration/>",
    }
    sent, send = [], making._send
    monkeypatch.setattr(making, "_send", lambda *it: sent.extend(it[2]["Binary"]) or send(*it))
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


@pytest.mark.parametrize("private", ["../private", ".git/config"])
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
    done = registry("release", "apply", "config", "-m=first", "-format=json")
    made = json.loads(done.out)
    assert (made["Commit"], "git/local.env" in done.err) == (head, True)
    assert "PW" not in registry("release", "show", str(made["Number"])).out
    directory({"git/default.yaml": "a: 2"})
    assert f"{head}-dirty" in registry("release", "apply", "config", "-m=x", "-format=json").out


def test_init_proposes_a_manifest_that_works(registry: RunCommand) -> None:
    directory({"Api/appsettings.json": '{"A": 1}', "Api/appsettings.Staging.json": '{"A": 2}'})
    assert "release init" in registry("release", "plan", "config").err
    assert registry("release", "init", "config").status == 0
    assert "Api (Staging)\n  + A: 2\n" in registry("release", "plan", "config").out
    assert "exists" in registry("release", "init", "config").err


def test_an_interrupted_wait_says_that_the_rollout_continues(
    cli: RunCommand, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read(call: object, number: int, index: int, wait_s: int) -> Any:
        if index:
            raise KeyboardInterrupt
        return {"State": "running"}, 1

    monkeypatch.setattr(rollouts, "_read", read)
    done = cli("release", "wait", "7", "-format=json")
    assert (done.status, "continues: use `registry release wait 7`" in done.err) == (130, True)


def test_a_terminal_gets_one_live_line(monkeypatch: pytest.MonkeyPatch) -> None:
    class Screen(io.BytesIO):
        def isatty(self) -> bool:
            return True

    held = {"Release": 7, "Phase": "baking", "Step": 1, "Steps": 3, "Paused": False, "Held": "why"}
    held |= {"State": "running", "Until": "", "Instances": [], "Taken": 0, "Reason": ""}
    states = iter([held, held | {"Step": 2}, held | {"State": "aborted"}])
    monkeypatch.setattr(rollouts, "_read", lambda *_: (next(states), 1))
    monkeypatch.setattr(sys, "stdout", output._Terminal(screen := Screen()))
    assert rollouts.follow(SimpleNamespace(wants_json=False), 7, waits=True) == 3
    lines = screen.getvalue().split(b"\r\x1b[K")
    assert lines[1:3] == [b"Step 1 of 3 is held: why", b"Step 2 of 3 is held: why"]


def test_an_empty_base_allows_no_change(registry: RunCommand) -> None:
    directory({"till/default.yaml": "pool: 5"})
    apply = ("release", "apply", "config", "-m", "first")
    refused = registry(*apply, "-base=")
    assert (refused.status, "-base is empty" in refused.err) == (1, True)
    assert "This plan changes till.\nSuccess!" in registry(*apply).out
    assert registry(*apply, "-base=") == (0, "No changes.\n", "")


def test_a_missing_space_in_yaml_is_named(registry: RunCommand) -> None:
    directory({"typo/default.yaml": "currency:USD"})
    assert registry("release", "plan", "config").err.startswith(
        "Error! Failed to plan the release: typo/default.yaml: it is not a mapping of names to "
        "values: write `name: value`, with a space after the colon"
    )


def test_plan_apply_and_rollback(registry: RunCommand) -> None:
    directory({"shop/default.yaml": "pool: 5", "shop/prod.yaml": "url: db?pool=${pool}"})
    directory({"registry.yaml": "references: true"})
    assert "Missing -m" in registry("release", "apply", "config").err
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
    assert 'shop (prod)\n  ~ pool: 5 -> 6\n  ~ url: "db?pool=5" -> "db?pool=6"\n' in plan.out
    base = re.findall(r"-base=(\w+)", plan.out)[0]
    assert f"Success! Release {first + 1}" in registry("release", "apply", "-m=more", "config").out
    assert registry("release", "diff", str(first + 1)).out.startswith(
        "Files\n  ~ shop/default.yaml\nshop (default)\n  ~ pool: 5 -> 6\n"
    )
    assert "since the plan" in registry("release", "apply", f"-base={base}", "-m=x", "config").err

    directory({"shop/default.yaml": "pol: 6"})
    broken = registry("release", "plan", "config")
    assert (broken.status, "${pool}, which does not exist" in broken.err) == (1, True)
    assert '"db?pool=6" -> "db?pool=${pool}"' in broken.out

    assert registry("release", "rollback", str(first)).status == 0
    assert json.loads(registry("appconfig", "render", "shop").out) == {"pool": 5}
    listed = registry("release", "list", "-app=shop").out.splitlines()
    assert listed[1].endswith(f"Roll back to release {first}")
    assert "# shop/default.yaml\npool: 6\n" in registry("release", "show", str(first + 1)).out
    assert f"release {first + 2}" in registry("release", "status", "shop").out
    assert registry("release", "status", "shpo").err == "There is no configuration for shpo\n"
    assert "is not empty" in registry("release", "export", str(first), "config").err
    assert registry("release", "export", str(first), "exported").status == 0
    assert registry("release", "plan", "exported").status == 0
    assert "still served" in registry("release", "purge", str(first)).err
    assert "~ pool: 5 -> 7" in registry("release", "set", "shop", "-profile=prod", "pool=7").out
    assert re.search(r"pool +7 +shop \(prod\)", registry("release", "status", "shop").out)
    assert "~ pool: 7 -> 5" in registry("release", "unset", "shop", "-profile=prod", "pool").out
    assert registry("release", "set", "shop", "pool=5").status == 0
    masked = registry("release", "diff", str(first + 5))
    assert masked.out == "Override pool=5 of shop (default) is set.\n"
    assert registry("release", "remove", "shop").status == 0
    assert registry("release", "purge", str(first), str(first + 1)).status == 0
    assert registry("release", "list", "-app=shop").out.count("applied, purged") == 2


def test_a_diff_with_hidden_changes_does_not_deny_them(
    cli: RunCommand, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        reading,
        "_read",
        lambda _, path, **__: (
            {"Files": [], "Changes": [], "Overrides": [], "More": True} if "diff" in path else []
        ),
    )
    assert cli("release", "diff", "2").out.startswith("Some changes may be missing")


@pytest.mark.parametrize(
    ("flag", "error"),
    [
        *(
            (f"-steps={each}", "is not a valid step")
            for each in ("0", "0%", "101%", "0.5", "all,1")
        ),
        *((f"-steps={each}", "takes a list") for each in ("", "1,")),
        ("-bake=25h", "between 1ms and 24h"),
        ("-bake=5m -now", "-now skips the rollout"),
    ],
)
def test_wrong_terms_make_no_release(registry: RunCommand, flag: str, error: str) -> None:
    done = registry("release", "rollback", "1", *flag.split())
    assert (done.status, error in done.err) == (1, True)


@pytest.mark.slow
def test_rollouts_on_a_program_under_exec(registry: RunCommand, agent: AgentProcess) -> None:
    def apply(pool: int, *flags: str) -> Any:
        directory({"tried/default.yaml": f"pool: {pool}"})
        return registry("release", "apply", "config", "-m=try", *flags)

    def reported() -> Any:
        return agent.client.get("/v1/release/status/tried").json()["Instances"][0].get("Release")

    first = json.loads(apply(1, "-format=json").out)["Number"]
    agent.client.put("/v1/agent/service/register", json_body={"Name": "tried"})
    Path("pool").touch()
    words = ["appconfig", "exec", "tried", "-instance=tried", "-settle=0"]
    words += ["-env=POOL", "-cache=off", "--", "sh", "-c", "echo $POOL >pool; exec sleep 600"]
    with command_process(agent, *words) as program:
        try:
            wait_until(lambda: reported() == first, "the first report")
            good = apply(2, "-bake=1ms")
            assert (good.status, "1 instance had no check" in good.out) == (0, True)
            assert "tried, 1 instance: no health check" in good.out

            assert apply(3, "-detach").status == 0
            wait_until(lambda: reported() == first + 2, "the report of the canary")
            wait_until(lambda: Path("pool").read_text() == "3\n", "the program with the canary")
            status = registry("release", "status", "tried").out
            assert ("(now on 1 instance)" in status, "tried (canary)" in status) == (True, True)
            assert registry("release", "pause", str(first + 2)).status == 0
            assert apply(3).status == 4
            assert " paused " in registry("release", "list", "-app=tried").out
            assert registry("release", "abort", str(first + 2), "-m=too slow").status == 0
            wait_until(lambda: reported() == first + 1, "the former release")
        finally:
            program.terminate()
            program.wait()
    waited = registry("release", "wait", str(first + 2))
    assert (waited.status, waited.out.splitlines()[0]) == (
        3,
        f"Release {first + 2} was rolled back: too slow",
    )
    assert "rolled back" in registry("release", "list", "-app=tried").out.splitlines()[1]

    apply(4, "-now")
    assert registry("appconfig", "render", "tried", "-instance=tried", "-report").status == 0
    assert reported() == first + 3


def test_a_diff_shows_lines_and_terms(registry: RunCommand) -> None:
    root = directory({"lines/default.yaml": "a: 1", "lines/n.conf": "good\n"})
    number = json.loads(registry("release", "apply", "config", "-m=x", "-format=json").out)[
        "Number"
    ]
    registry("services", "register", "-name=lines")
    (root / "lines/n.conf").write_bytes(b"evil\r\x1b[2K\0\xe9\n")
    registry("release", "apply", "config", "-m=x", "-steps=all", "-bake=1h", "-detach")
    shown = registry("release", "diff", str(number + 1)).out
    registry("release", "abort", str(number + 1))
    registry("services", "deregister", "-id=lines")
    assert "-good\n+evil\\r\\x1b[2K\\x00\\xe9\n" in shown
    assert "Rollout of lines: steps all, bake 1h0m0s, grace 30s, timeout 2m0s\n" in shown
