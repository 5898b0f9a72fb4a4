"""`agent -dev -release-dir`, and what else a `-dev` agent on loopback spares its user."""

import asyncio
import os
import shutil
import subprocess
import sys
import threading
from functools import partial

import pytest

from registry.appconfig.files import file_parser
from registry.config.final_config import HostFacts, finalize
from registry.config.values import AgentConfig
from registry.errors import ConfigError
from registry.features.appconfig.plan import planner
from registry.features.appconfig.serve.directory_start import DirectoryStart
from registry.runtime.watched_directory import WatchedDirectory
from support.access.guarded import guarded_agent
from support.inputs.release_api import APPLY, apply, read, setting
from support.inputs.working_copies import write_files

FILES = {
    ".gitignore": "local.yaml",
    "registry.yaml": "rollout: {approval: [prod]}",
    "web/default.yaml": "pool: 5",
    "web/prod.yaml": "host: prod",
    "web/schema.json": '{"dependentRequired": {"password": ["host"]}}',
    "web/local.yaml": "password: x",
    "jobs/default.yaml": "n: 1",
}


def serving(root, files=FILES):
    return guarded_agent(arguments=("-dev", f"-release-dir={write_files(root, files)}"), acl={})


def replace_file(path, text):
    """Save by a rename. A write in place shows an empty file for a moment, and that is valid."""
    draft = path.with_name(f".{path.name}.swp")
    draft.write_text(text)
    draft.replace(path)


async def until_served(agent, app, values):
    await agent.until(f"appconfig/{app}", lambda served: served == values)


async def until_errors(agent, count):
    def errors(findings):
        return [finding["Text"] for finding in findings if finding["Check"] == "release-dir"]

    return errors(await agent.until("operator/findings", lambda all: len(errors(all)) == count))


async def test_the_first_read_waits_for_the_directory(tmp_path, monkeypatch):
    is_asked = threading.Event()
    scan, wait = WatchedDirectory.scan, DirectoryStart.wait
    monkeypatch.setattr(WatchedDirectory, "scan", lambda self: is_asked.wait(10) and scan(self))
    monkeypatch.setattr(DirectoryStart, "wait", lambda *given: is_asked.set() or wait(*given))
    async with serving(tmp_path) as agent:
        assert await read(agent, "web") == {"pool": 5}
        assert "-release-dir has no valid files" in (await agent.send("GET appconfig/mail")).text


async def test_edits_are_served_without_rollout_or_approval(tmp_path):
    async with serving(tmp_path) as agent:
        await until_served(agent, "web", {"pool": 5})
        await agent.register("n1", "web")
        await agent.ok("PUT appconfig/web/running", body={"Instance": "web", "Node": "n1"})
        await agent.ok(APPLY, body=setting("key", "s", Secret=True) | {"Now": True})
        write_files(tmp_path, {"web/default.yaml": "pool: 6"})
        await until_served(agent, "web", {"pool": 6, "key": "s"})
        shutil.rmtree(tmp_path / "jobs")
        await agent.until("release/applications", lambda apps: len(apps) == 1)
        assert await agent.status("GET appconfig/jobs") == 404


@pytest.mark.parametrize("path", ["web/default.yaml", "_shared/default.yaml", "registry.yaml"])
async def test_a_broken_edit_is_shown_and_the_values_stay(tmp_path, caplog, path):
    async with serving(tmp_path) as agent:
        await until_served(agent, "web", {"pool": 5})
        (tmp_path / path).parent.mkdir(exist_ok=True)
        replace_file(tmp_path / path, "pool: [")
        (error,) = await until_errors(agent, 1)
        assert path in error
        assert f"an edit is not served: {error.partition('served: ')[2]}" in caplog.text
        assert await read(agent, "web") == {"pool": 5}
        write_files(tmp_path, {path: "", "web/default.yaml": "pool: 7"})
        await until_served(agent, "web", {"pool": 7})
        await until_errors(agent, 0)


@pytest.mark.parametrize("text", ["[", "pool: many"], ids=["broken", "invalid"])
async def test_an_error_at_the_start_can_be_corrected(tmp_path, text):
    schema = '{"properties": {"pool": {"type": "integer"}}}'
    files = FILES | {"web/default.yaml": text, "web/schema.json": schema}
    async with serving(tmp_path, files) as agent:
        assert await read(agent, "jobs") == {"n": 1}
        await until_errors(agent, 1)
        write_files(tmp_path, {"web/default.yaml": "pool: 7"})
        await until_served(agent, "web", {"pool": 7})
        await until_errors(agent, 0)


async def test_a_local_profile_is_validated_as_it_is_read(tmp_path):
    async with serving(tmp_path) as agent:
        await until_served(agent, "web", {"pool": 5})
        assert (await read(agent, "web", "prod,local"))["password"] == "x"
        assert await agent.status("GET appconfig/web?profile=local") == 422


async def test_a_broken_local_file_keeps_its_last_good_values(tmp_path):
    async with serving(tmp_path) as agent:
        await until_served(agent, "web", {"pool": 5})
        for pool in 6, 7:
            replace_file(tmp_path / "web/local.yaml", "[" * pool)
            write_files(tmp_path, {"web/default.yaml": f"pool: {pool}"})
            await until_served(agent, "web", {"pool": pool})
            assert "web/local.yaml" in (await until_errors(agent, 1))[0]
            values = await read(agent, "web", "prod,local")
            assert values == {"pool": pool, "host": "prod", "password": "x"}
        write_files(tmp_path, {"web/local.yaml": "password: z"})
        await until_errors(agent, 0)
        assert (await read(agent, "web", "prod,local"))["password"] == "z"


async def test_a_local_file_that_was_never_good_fails_only_its_profile(tmp_path):
    async with serving(tmp_path, FILES | {"web/local.yaml": "["}) as agent:
        await until_served(agent, "web", {"pool": 5})
        assert "web/local.yaml" in (await until_errors(agent, 1))[0]
        assert await agent.status("GET appconfig/web?profile=prod,local") == 422


async def test_exec_warns_about_rollouts_only_for_an_application_that_has_them(tmp_path):
    async def errors_of_exec(app):
        words = "appconfig", "exec", app, "-cache=off", "-env=POOL", "-token=root", "--", "true"
        command = sys.executable, "-m", "registry", *words
        environment = os.environ | {"REGISTRY_HTTP_ADDR": f"127.0.0.1:{agent.ports.http}"}
        run = partial(subprocess.run, env=environment, capture_output=True, text=True, check=True)
        return (await asyncio.to_thread(run, command)).stderr

    async with serving(tmp_path) as agent:
        await until_served(agent, "web", {"pool": 5})
        await agent.ok(
            APPLY, body={"Repository": "mail", "Files": {"mail/default.yaml": "pool: 1"}}
        )
        assert "rollouts" not in await errors_of_exec("web")
        assert "no part in rollouts" in await errors_of_exec("mail")


async def test_a_growing_log_in_the_directory_is_not_logged_again(tmp_path, caplog):
    caplog.set_level("INFO", "registry.server")
    async with serving(tmp_path) as agent:
        await until_served(agent, "jobs", {"n": 1})
        for lines in "[1]", "[1, 2]", "[1, 2, 3]":
            write_files(tmp_path, {"jobs/.new": lines})
            (tmp_path / "jobs/.new").replace(tmp_path / "jobs/agent.log")
            path = "appconfig/jobs?file=agent.log"
            await agent.until(path, lambda served, lines=lines: str(served) == lines)
    assert caplog.text.count("changed=jobs/agent.log") == 1


async def test_springs_layout_serves_edits_to_any_name(tmp_path):
    async with serving(tmp_path, {"application.yml": "a: 1"}) as agent:
        await agent.until("release/list", bool)
        write_files(tmp_path, {"web.yml": "b: 2"})
        await agent.until("appconfig/web", lambda served: served == {"a": 1, "b": 2})


async def test_only_what_an_edit_changes_is_parsed_and_merged_again(tmp_path, monkeypatch):
    parsed, planned = [], []
    parse, plan = file_parser.parse, planner.Planner.plan
    files = {f"app{number}/default.yaml": f"n: {number}" for number in range(20)}
    async with serving(tmp_path, files) as agent:
        await until_served(agent, "app3", {"n": 3})
        monkeypatch.setattr(
            file_parser, "parse", lambda data, *rest: parsed.append(data) or parse(data, *rest)
        )
        monkeypatch.setattr(
            planner.Planner,
            "plan",
            lambda self, draft: planned.append(draft.app) or plan(self, draft),
        )
        write_files(tmp_path, {"app3/.new": "n: 0"})
        (tmp_path / "app3/.new").replace(tmp_path / "app3/default.yaml")
        await until_served(agent, "app3", {"n": 0})
    assert (parsed, planned) == ([b"n: 0"], ["app3"])


async def test_an_agent_that_other_hosts_can_reach_stays_strict(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(AgentConfig, "is_personal", False)
    async with serving(tmp_path) as agent:
        await until_served(agent, "web", {"pool": 5})
        assert "password" not in await read(agent, "web", "prod,local")
        response = await agent.send(APPLY, body=setting("key", "s", Secret=True))
        assert "secrets need access control" in response.text
        other = write_files(tmp_path / ".other", {"mail/default.yaml": "a: 1"})
        assert await agent.run_command("", "release apply", str(other)) == 1
        assert "Missing -m" in capsys.readouterr().err


async def test_with_access_control_a_secret_needs_no_key_file_but_its_permission():
    async with guarded_agent() as agent:
        await apply(agent, {"web/default.yaml": "a: 1"})
        await agent.ok(APPLY, body=setting("key", "s", Secret=True))
        await agent.ok("PUT agent/reload")
        assert (await read(agent, "web"))["key"] == "s"
        token = await agent.token(key="config/:read")
        assert await agent.status("GET appconfig/web", token) == 403


LOOPBACK = {"server": True, "bind_addr": "127.0.0.1", "client_addr": "127.0.0.1"}


@pytest.mark.parametrize(
    ("values", "is_personal"),
    [
        ({}, True),
        ({"client_addr": "0.0.0.0"}, False),
        ({"addresses": {"http": "127.0.0.1 192.0.2.1"}}, False),
        ({"bind_addr": "192.0.2.1"}, False),
    ],
)
def test_an_agent_is_personal_only_on_loopback(values, is_personal):
    config, _ = finalize(LOOPBACK | values, host=HostFacts("a"), dev=True)
    assert config.is_personal == is_personal


@pytest.mark.parametrize(
    ("dev", "name", "error"), [(False, "", "needs -dev"), (True, "absent", "not a directory")]
)
def test_the_flag_needs_dev_and_a_directory(tmp_path, dev, name, error):
    values = LOOPBACK | {"data_dir": str(tmp_path), "release_dir": str(tmp_path / name)}
    with pytest.raises(ConfigError, match=error):
        finalize(values, host=HostFacts("a"), dev=dev)
