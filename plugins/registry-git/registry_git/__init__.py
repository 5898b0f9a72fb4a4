"""Releases each new commit of a git branch to the config server.

Start with `follower.py`, the leader's task. `git.py` fetches a commit, and `webhook.py` lets the
git host announce a push. The plugin itself may release nothing: each repository has a token.
"""

from typing import TYPE_CHECKING

from registry.hooks import (
    CallHandler,
    Finding,
    HttpRoute,
    LeaderTask,
    PluginContext,
    SelfCheck,
    hookimpl,
)
from registry.plugin_api import Rule

from . import webhook
from .settings import Settings

if TYPE_CHECKING:
    from .follower import Followers


async def _lead(context: PluginContext, term: int) -> None:
    await context.state.lead()


async def _findings(context: PluginContext) -> list[Finding]:
    followers: Followers = context.state
    return followers.findings()


@hookimpl
def registry_settings() -> type[Settings]:
    return Settings


@hookimpl
def registry_permissions() -> list[Rule]:
    return [Rule("key", "write", prefix="_commits/")]


@hookimpl
async def registry_start(context: PluginContext) -> Followers:
    from .follower import Followers  # imported here: only an agent with settings needs it

    return Followers(context)


@hookimpl
async def registry_settings_changed(context: PluginContext) -> None:
    context.state.settings_changed()


@hookimpl
def registry_leader_tasks() -> list[LeaderTask]:
    return [LeaderTask(name="follow", run=_lead)]


@hookimpl
def registry_self_checks() -> list[SelfCheck]:
    return [SelfCheck(name="git-releases", run=_findings, where="leader")]


@hookimpl
def registry_calls() -> list[CallHandler]:
    return [webhook.LOOK]


@hookimpl
def registry_http_routes() -> list[HttpRoute]:
    return [webhook.route()]
