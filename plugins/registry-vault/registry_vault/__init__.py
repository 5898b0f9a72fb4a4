"""Releases each new version of a path in Vault's KV store as secrets of an application.

`vault.py` reads Vault, `follower.py` decides what to release, and `renewer.py` keeps the token.
"""

import asyncio
from typing import Protocol

from registry.hooks import Finding, LeaderTask, PluginContext, SelfCheck, hookimpl

from .settings import Settings


class _Looker(Protocol):
    async def look(self) -> list[Finding]: ...

    @property
    def pause_s(self) -> float: ...


@hookimpl
def registry_settings() -> type[Settings]:
    return Settings


@hookimpl
async def registry_start() -> dict[str, list[Finding]]:
    """`context.state` holds the findings of each task's latest look at Vault."""
    return {}


@hookimpl
def registry_leader_tasks() -> list[LeaderTask]:
    return [LeaderTask(name="follow", run=_follow), LeaderTask(name="renew", run=_renew)]


@hookimpl
def registry_self_checks() -> list[SelfCheck]:
    return [SelfCheck(name="vault-releases", run=_findings, where="leader")]


async def _follow(context: PluginContext[Settings], term: int) -> None:
    # Imported here, because hvac would slow the start of every agent.
    from .follower import Follower

    await _keep_looking(context, "follow", Follower(context))


async def _renew(context: PluginContext[Settings], term: int) -> None:
    from .renewer import Renewer

    await _keep_looking(context, "renew", Renewer(context))


async def _keep_looking(context: PluginContext[Settings], task: str, looker: _Looker) -> None:
    findings: dict[str, list[Finding]] = context.state
    try:
        while True:
            latest = await looker.look()
            for each in latest:
                if each.severity == "warning" and each not in findings.get(task, ()):
                    context.logger.warning("%s %s", each.text, each.remedy)
            findings[task] = latest
            await asyncio.sleep(looker.pause_s)
    finally:
        findings.pop(task, None)


async def _findings(context: PluginContext) -> list[Finding]:
    return [each for findings in context.state.values() for each in findings]
