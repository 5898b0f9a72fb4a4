"""What the log and `registry watches` say about the watches of an agent with access control."""

from pathlib import Path

import pytest

from registry.values.telemetry.log_fields import log_line
from support.access.guarded import ROOT, guarded_agent, rules

ANONYMOUS = "00000000-0000-0000-0000-000000000002"
#: Watches, each with the permission that it lacks without a token.
DENIED = [
    ({"type": "key", "key": "a"}, 'key:read on "a"'),
    ({"type": "keyprefix", "prefix": "p/"}, 'key:read on all keys below "p/"'),
    ({"type": "services"}, "service:read on all services"),
    ({"type": "nodes"}, "node:read on all nodes"),
    ({"type": "service", "service": "db"}, 'service:read on "db" and node:read on all nodes'),
    ({"type": "instances"}, "service:read on all services and node:read on all nodes"),
    ({"type": "checks"}, "service:read on all services and node:read on all nodes"),
    ({"type": "event", "name": "deploy"}, 'event:read on "deploy"'),
    ({"type": "event"}, "event:read on all events"),
    ({"type": "agent_service", "service_id": "w1"}, 'service:read on "web"'),
]


async def test_a_missing_permission_is_named_until_it_is_granted(
    caplog: pytest.LogCaptureFixture,
) -> None:
    watches = [{**watch, "args": ["true"]} for watch, _ in DENIED]
    service = {"name": "web", "id": "w1", "token": ROOT}
    async with guarded_agent(watches=watches, service=service) as agent:
        found = await agent.until(
            "agent/watches", lambda found: all("lacks" in each["ReadError"] for each in found)
        )
        for entry, (_, missing) in zip(found, DENIED, strict=True):
            assert f"lacks {missing};" in entry["ReadError"]
            assert caplog.text.count(f"lacks {missing};") == [text for _, text in DENIED].count(
                missing
            )
        granted = rules(key=":read p/x:deny", service=":read", node=":read", event=":read")
        policy = (await agent.issue(granted)).policy
        await agent.ok(f"PUT acl/token/{ANONYMOUS}", body={"Policies": [{"ID": policy}]})
        await agent.until(
            "agent/watches",
            lambda found: (
                [each["ReadError"] for each in found if each["ReadError"]]
                == [
                    'the agent\'s default token lacks key:read on some keys below "p/"; '
                    'set "token" in the watch'
                ]
            ),
        )


async def test_a_watch_follows_the_changes_of_its_policy() -> None:
    watches = [{"type": "keyprefix", "prefix": "p/", "args": ["grep", "-q", "p/a"]}]
    async with guarded_agent(watches=watches) as agent:
        token = await agent.token(key="p/:read")
        await agent.ok("PUT kv/p/a")
        await agent.ok("PUT agent/token/default", body={"Token": token})
        await agent.until("agent/watches", lambda found: found[0]["Result"] == "ok")
        await agent.change(token)
        await agent.ok("PUT kv/p/b")
        await agent.until(
            "agent/watches", lambda found: found[0]["Error"] and "key:read" in found[0]["ReadError"]
        )
        await agent.change(token, key="p/:read")
        (entry,) = await agent.until("agent/watches", lambda found: found[0]["Result"] == "ok")
        assert not entry["ReadError"]


async def test_the_list_shows_results_but_no_secrets(
    caplog: pytest.LogCaptureFixture, capsys: pytest.CaptureFixture[str]
) -> None:
    hook = {"path": "http://me:SEKRET@127.0.0.1:9/SEKRET?a=SEKRET", "header": {"A": ["SEKRET"]}}
    handlers: dict[str, dict[str, object]] = {
        "good": {"args": ["true", "SEKRET"]},
        "bad": {"handler": "echo SEKRET reason >&2; exit 1"},
        "typo": {"args": ["deploy SEKRET"], "always_retry": True},
        "away": {"http_handler_config": hook},
    }
    watches = [{"type": "key", "key": key, "token": ROOT, **it} for key, it in handlers.items()]
    async with guarded_agent(watches=watches) as agent:
        expected = ["ok", "failed", "retrying", "retrying"]
        found = await agent.until(
            "agent/watches", lambda found: [each["Result"] for each in found] == expected
        )
        assert "SEKRET" not in str(found)
        assert ROOT not in str(found)
        assert "stderr='SEKRET reason'" in caplog.text
        logged = {fields.get("watch"): fields for _, _, fields in map(log_line, caplog.records)}
        assert (
            logged["key bad"].items() >= {"handler": "/bin/sh", "stderr": "SEKRET reason"}.items()
        )
        assert await agent.status("GET agent/watches", await agent.token(key=":read")) == 403
        token = await agent.token(agent=":read", key="=bad:read")
        assert await agent.run_command(token, "watches") == 0
    printed = capsys.readouterr()
    _, row = printed.out.splitlines()
    assert row.startswith("key bad  /bin/sh  1     20")
    assert row.endswith("Z  failed: exit status 1")
    assert "ACLs hide results" in printed.err


async def test_the_watch_command_names_a_missing_permission(
    capsys: pytest.CaptureFixture[str],
) -> None:
    async with guarded_agent() as agent:
        for token, is_named in ((await agent.token(agent=":read"), True), (ROOT, False)):
            await agent.run_command(token, "watch", "-type=keyprefix", "-prefix=p/")
            assert ("key:read" in capsys.readouterr().err) == is_named


async def test_the_watch_command_needs_a_known_token_but_no_agent_read(
    capsys: pytest.CaptureFixture[str], caplog: pytest.LogCaptureFixture
) -> None:
    async with guarded_agent() as agent:
        await agent.run_command(await agent.token(key="p/:read"), "watch", "-type=key", "-key=p/a")
        assert capsys.readouterr() == ("null\n", "")
        assert "Permission denied" not in caplog.text
        await agent.run_command("unknown", "watch", "-type=key", "-key=p/a", "true")
        assert "ACL not found" in capsys.readouterr().err


async def test_a_reload_reruns_only_failed_handlers_of_states(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    needed = tmp_path / "needed"
    watches = [
        {"type": "event", "token": ROOT, "args": ["test", "-e", str(needed)]},
        {"type": "key", "key": "a", "token": ROOT, "args": ["test", "-e", "/"]},
        {"type": "key", "key": "a", "token": ROOT, "args": ["test", "-e", str(needed)]},
    ]
    async with guarded_agent(watches=watches) as agent:
        expected = ["failed", "ok", "failed"]
        await agent.until("agent/watches", lambda found: [it["Result"] for it in found] == expected)
        assert caplog.text.count("`registry reload` runs the handler again") == 1
        needed.touch()
        await agent.ok("PUT agent/reload")
        found = await agent.until("agent/watches", lambda found: found[2]["Result"] == "ok")
        assert [each["Runs"] for each in found] == [1, 1, 2]
        assert [each["Handler"] for each in found] == ["test", "test #1", "test #2"]
