"""`appconfig exec -dir` and `render -dir`."""

import json
import os
import signal
import subprocess
import sys

import pytest

from registry.testing.process import wait_until
from support.inputs.working_copies import write_files

FILES = {
    ".gitignore": "local.*\n*-local.yml\nvenv/",
    "web/default.yaml": "pool: 5",
    "web/dev.yaml": "host: dev",
}
SCHEMA = {"properties": {"pool": {"maximum": 50}}, "dependentRequired": {"password": ["host"]}}


@pytest.fixture
def render(cli, tmp_path):
    def run(files, *flags):
        write_files(tmp_path / "config", files)
        return cli("appconfig", "render", "web", "-dir=config", *flags)

    return run


def test_a_local_profile_is_validated_only_as_it_is_read(render):
    files = FILES | {"web/schema.json": json.dumps(SCHEMA), "web/local.yaml": "password: x"}
    result = render(files, "-profile=dev,local")
    assert json.loads(result.out) == {"pool": 5, "host": "dev", "password": "x"}
    assert "git ignores: web/local.yaml" in result.err
    assert "does not match web/schema.json" in render({}, "-profile=local").err
    assert "at /pool" in render({"web/local.yaml": "pool: 51"}, "-profile=dev,local").err
    assert "web/local.yaml: " in render({"web/local.yaml": "["}, "-profile=dev,local").err
    assert render({}, "-profile=dev").status == 0


def test_a_local_file_supplies_a_required_secret(render, cli):
    schema = {"required": ["host", "password"], "properties": {"password": {"writeOnly": True}}}
    files = FILES | {"web/schema.json": json.dumps(schema), "web/local.yaml": "password: x"}
    assert json.loads(render(files, "-profile=dev,local").out)["password"] == "x"
    assert "lacks password," in render({}, "-profile=dev").err
    assert "lacks password," in render({"web/local.yaml": "pool: 1"}, "-profile=dev,local").err
    assert render({}, "-profile=dev", "-masked").status == 0
    result = cli("release", "check", "config")
    assert result.status == 0
    assert "profile dev fail until you set the secret password" in result.out + result.err


def test_other_ignored_files_are_left_out(render):
    ignored = {"web/local.conf": "", "venv/default.yaml": "[", "tmp/local.yaml": "a: 1"}
    ignored |= {"local.yml": "", "_shared/local.yaml": "log: debug"}
    result = render(FILES | ignored, "-profile=local")
    assert json.loads(result.out) == {"log": "debug", "pool": 5}
    assert result.err.endswith("git ignores: _shared/local.yaml\n")
    assert "has no file" in render({}, "-file=local.conf").err


def test_an_ignored_file_does_not_decide_the_layout(render):
    result = render(FILES | {"application-local.yml": "pool: 1"}, "-profile=local")
    assert json.loads(result.out) == {"pool": 5}


def test_a_local_file_in_springs_layout_is_not_served_whole(render, cli):
    files = {".gitignore": "*-local.yml", "application.yml": "a: 1", "web-local.yml": "a: 2"}
    assert json.loads(render(files, "-profile=local").out) == {"a": 2}
    assert cli("appconfig", "render", "*", "-dir=config", "-file=web-local.yml").status == 1


def test_a_local_profile_needs_no_entry_under_approval(render):
    files = FILES | {"registry.yaml": "rollout: {approval: [dev]}"}
    files |= {"web/local.yaml": "pool: 1", "web/eu.yaml": "pool: 2"}
    assert json.loads(render(files, "-profile=dev,local").out)["pool"] == 1
    assert "only if it is listed" in render({}, "-profile=dev,eu").err


@pytest.mark.parametrize("flag", ["-register", "-instance=a", "-cache=plain", "-token=a"])
def test_flags_that_need_an_agent_are_rejected(render, flag):
    result = render(FILES, flag)
    assert result.status == 1
    assert f"{flag.partition('=')[0]} needs an agent" in result.err


def test_a_program_runs_once_and_a_wrong_name_does_not_wait(cli, tmp_path, monkeypatch):
    monkeypatch.setenv("REGISTRY_HTTP_TOKEN_FILE", str(tmp_path / "absent"))
    write_files(tmp_path, FILES)
    words = "-dir=.", "-once", "-env=POOL", "--", "sh", "-c", "echo $POOL"
    assert cli("appconfig", "exec", "web", *words).out == "5\n"
    result = cli("appconfig", "exec", "webb", *words)
    assert result.status == 1
    assert "has no application webb" in result.err


def test_a_program_follows_edits_and_outlasts_a_broken_one(tmp_path):
    root = write_files(tmp_path / "config", FILES)
    log = tmp_path / "log"
    words = ["appconfig", "exec", "web", "-dir=config", "-env=POOL", "--", "sh", "-c"]
    command = [sys.executable, "-m", "registry", *words, "echo pool=$POOL; exec sleep 60"]
    with log.open("w") as output:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    try:
        for text, line in ("", "pool=5"), ("pool: [", "web/default.yaml: "), ("pool: 6", "pool=6"):
            if text:
                write_files(root, {"web/default.yaml": text})
            wait_until(lambda line=line: line in log.read_text(), log.read_text)
    finally:
        os.kill(process.pid, signal.SIGTERM)
        status = process.wait()
    assert log.read_text().count("pool=") == 2
    assert status == 128 + signal.SIGTERM
