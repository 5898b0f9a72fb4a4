"""`context.api.configurations`."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from pathlib import Path

import pytest

from registry.errors import InvalidInput, NotFound, PermissionDenied
from registry.hooks import PluginContext, hookimpl
from registry.plugin_api import Configurations, Rule
from support.access.guarded import Guarded, guarded_agent
from support.leaks.cluster import new_key, write_keys
from support.timing.waiting import until

KEYS = Rule("key", "read", prefix="config/")
SECRET = {"Application": "web", "Profile": "prod", "Name": "pw", "Value": "s3", "Secret": True}


@asynccontextmanager
async def declaring(tmp_path: Path, *rules: Rule) -> AsyncIterator[tuple[Guarded, Configurations]]:
    contexts: list[PluginContext] = []

    class Plugin:
        @hookimpl
        def registry_permissions(self) -> list[Rule]:
            return list(rules)

        @hookimpl
        async def registry_start(self, context: PluginContext) -> None:
            contexts.append(context)

    secrets = {"key_file": write_keys(tmp_path / "keys", new_key())}
    async with guarded_agent({"mine": Plugin()}, secrets=secrets) as agent:
        await agent.ok("PUT release/apply", body={"Files": {"web/default.yaml": "a: 1"}})
        await agent.ok("PUT release/apply", body={"Set": [SECRET]})
        await until(lambda: contexts)
        yield agent, contexts[0].api.configurations


async def test_a_plugin_follows_a_configuration_and_reports(tmp_path: Path) -> None:
    rules = KEYS, Rule("secret", "read"), Rule("service", "write"), Rule("node", "read")
    async with (
        declaring(tmp_path, *rules) as (agent, api),
        aclosing(api.get("web", ["prod"]).watch()) as versions,
    ):
        first = await anext(versions)
        assert (first.body, first.repository) == (b'{"a":1,"pw":"s3"}', "default")
        change = agent.ok("PUT release/apply", body={"Files": {"web/default.yaml": "a: 2"}})
        second, _ = await asyncio.gather(anext(versions), change)
        assert second.body == b'{"a":2,"pw":"s3"}'
        await agent.ok("PUT agent/service/register", body={"Name": "web"})
        await api.report("web", ["prod"], instance="web", release=first.release, digest="d")
        await until(lambda: api.reports("web"))
        [report] = await api.reports("web")
        assert (report.release, report.served_release) == (first.release, second.release)
        with pytest.raises(NotFound, match="no configuration for none"):
            await api.get("none")
        with pytest.raises(InvalidInput, match="unknown format"):
            await api.get("web", format="ini")
        with pytest.raises(InvalidInput, match="invalid argument"):
            await api.report("web", [], instance="web", release=-1, digest="")


async def test_a_plugin_gets_only_what_it_declares(tmp_path: Path) -> None:
    async with declaring(tmp_path, KEYS, Rule("key", "deny", prefix="config/pay/profile/")) as (
        _,
        api,
    ):
        assert (await api.get("web")).body == b'{"a":1}'
        assert b"<hidden>" in (await api.get("web", ["prod"], masked=True)).body
        for read in (api.get("web", ["prod"]), api.get("pay"), api.reports("pay")):
            with pytest.raises(PermissionDenied, match="does not declare"):
                await read.fetch()
        with pytest.raises(PermissionDenied, match="service:write"):
            await api.report("web", [], instance="web", release=1, digest="")
