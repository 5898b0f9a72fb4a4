"""Releases each new version of a path in Vault's KV store as secrets of an application.

`vault.py` reads Vault, and `following.py` decides what to release.
"""

import asyncio

from registry.hooks import Finding, LeaderTask, PluginContext, SelfCheck, hookimpl

from .settings import Settings


@hookimpl
def registry_settings() -> type[Settings]:
    return Settings


@hookimpl
async def registry_start() -> list[Finding]:
    """`context.state` holds the findings of the latest look at Vault."""
    return []


@hookimpl
def registry_leader_tasks() -> list[LeaderTask]:
    return [LeaderTask(name="follow", run=_follow)]


@hookimpl
def registry_self_checks() -> list[SelfCheck]:
    return [SelfCheck(name="vault-releases", run=_findings, where="leader")]


async def _follow(context: PluginContext[Settings], term: int) -> None:
    # Imported here, because hvac would slow the start of every agent.
    from .following import Follower

    follower = Follower(context)
    findings: list[Finding] = context.state
    try:
        while True:
            latest = await follower.look()
            for each in latest:
                if each.severity == "warning" and each not in findings:
                    context.logger.warning("%s %s", each.text, each.remedy)
            findings[:] = latest
            await asyncio.sleep(context.settings.interval_s)
    finally:
        findings.clear()


async def _findings(context: PluginContext) -> list[Finding]:
    return list(context.state)
