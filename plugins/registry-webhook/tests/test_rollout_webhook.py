"""The events of rollouts, and their templates."""

from __future__ import annotations

import json
import sys
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest

# Import the package from the source tree, so that the tests need no installation.
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from registry_webhook import rollouts
from registry_webhook.sending import DeliveryFailed

from registry.plugin_api import TimelineEntry
from registry.testing.command_line import Stub, StubRequest
from support.access.guarded import guarded_agent
from support.agents.programs import GOOD, fleet_of
from support.plugins.judging_plugin import HANG, JudgingPlugin, gauge
from support.timing.waiting import until


def test_templates() -> None:
    entry = TimelineEntry(
        id="9-0",
        time_ms=5,
        kind="release",
        action="aborted",
        release=7,
        application="web",
        reason='"$ID" <!here> @all',
    )

    def body(template: str) -> Any:
        settings = msgspec.convert({"url": "http://h/key", "template": template}, rollouts.Settings)
        assert settings.safe_url == "h"
        return json.loads(settings.body(rollouts.event_of(entry, "dc1")))

    text = 'dc1: release 7 of web was rolled back: "$ID" <\u200b!here> @\u200ball'
    assert body("chat") == {"text": text}
    assert body('{"a": [{"b": "$Application#$Release"}, 1]}') == {"a": [{"b": "web#7"}, 1]}
    assert body("")["Reason"] == entry.reason
    with pytest.raises(msgspec.ValidationError, match=r"can use \$ID"):
        body('{"a": "$Txet"}')


async def test_only_an_event_whose_content_is_refused_is_skipped() -> None:
    with Stub() as chat:
        context = Mock(settings=rollouts.Settings(url=f"http://{chat.address}/"))
        for status in (403, 404, 410):
            chat.answer("POST /", b"no channel", status)
            with pytest.raises(DeliveryFailed, match=f"answered {status}"):
                await rollouts._send(context, {"ID": "9-0"})
        chat.answer("POST /", b"too long", 400)
        await rollouts._send(context, {"ID": "9-0"})
    context.logger.error.assert_called_once()


@pytest.mark.slow
async def test_a_new_leader_without_the_judge_holds_and_loses_no_event(tmp_path: Path) -> None:
    accepted: dict[str, Any] = {}

    def accept(request: StubRequest) -> tuple[int, bytes]:
        event = json.loads(request.body)
        accepted[event["ID"]] = event
        return 200, b""

    async with AsyncExitStack() as stack:
        chat, judge = stack.enter_context(Stub()), JudgingPlugin(HANG)
        plugins = {"rollout-webhook": rollouts}
        selection = {"settings": {"rollout-webhook": {"url": f"http://{chat.address}/"}}}
        first = await stack.enter_async_context(
            guarded_agent(
                {**plugins, "mine": judge}, ("-server", "-bootstrap"), tmp_path / "a", selection
            )
        )
        await until(first.is_ready)
        join = ("-server", f"-retry-join=127.0.0.1:{first.ports.serf_lan}")
        second = await stack.enter_async_context(
            guarded_agent(plugins, join, tmp_path / "b", selection, node_name="b")
        )
        await first.until(
            "operator/raft/configuration", lambda it: sum(s["Voter"] for s in it["Servers"]) == 2
        )
        async with fleet_of(first, {"web/default.yaml": "a: 1"}) as fleet:
            await fleet.start(1)
            await fleet.apply({"web/default.yaml": "a: 2"}, GOOD)
            await until(lambda: judge.steps and chat.requests)  # which the chat has refused
        await first.ok("POST operator/raft/transfer-leader")
        await second.until("release/rollout/web", lambda it: "mine is missing" in it["Held"])
        for server in (first, second):
            await gauge(server, "held", bool)
        chat.answers["POST /"] = accept
        await until(lambda: len(accepted) == 4)
        await second.ok("PUT release/apply", body={"Rollback": {"Application": "web"}})
        await until(lambda: len(accepted) == 5)
    actions = [each["Action"] for each in accepted.values()]
    assert actions == ["applied", "running", "step", "held", "aborted"]
