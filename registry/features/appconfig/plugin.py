"""Adds the config server: its state, its endpoints and the leader's tasks."""

from functools import partial
from types import ModuleType
from typing import TYPE_CHECKING

from registry.agent.extensions import AgentExtension, agent_hook
from registry.config.values import AgentConfig
from registry.http.extensions import HttpExtension, HttpParts, http_hook
from registry.server.extensions import ServerExtension, ServerParts, server_hook
from registry.state.extensions import state_hook

if TYPE_CHECKING:
    from registry.agent.api.actor import Actor
    from registry.agent.caller import Caller
    from registry.agent.facade import AgentFacade
    from registry.agent.telemetry.state_counts import StateGauge
    from registry.agent.watches.status import Results
    from registry.calls.base import CallHandlers
    from registry.plugin_api import Configurations, Releases
    from registry.server.leader import Task
    from registry.storage.store import Reader
    from registry.values.definitions import WatchDefinition


@state_hook
def registry_state() -> list[ModuleType]:
    from registry.features.appconfig.rollout import check_confirmations, commands, evidence
    from registry.features.appconfig.rollout import queries as rollout_queries
    from registry.features.appconfig.rollout import storage as rollout_storage
    from registry.features.appconfig.serve import (
        instance_lookup,
        report_command,
        reported_profiles,
        sources_query,
        status,
    )
    from registry.features.appconfig.store import (
        application_queries,
        apply_release,
        branch_heads,
        chunks,
        commit_results,
        release_queries,
        retention,
    )
    from registry.features.appconfig.tables import (
        commits,
        exemption,
        objects,
        releases,
        reports,
        repositories,
        secrets,
        served_releases,
    )

    return [
        *(objects, repositories, served_releases, releases, secrets, reports, commits, exemption),
        *(rollout_storage, evidence, commands, check_confirmations, rollout_queries),
        *(
            apply_release,
            chunks,
            retention,
            release_queries,
            application_queries,
            branch_heads,
            commit_results,
        ),
        *(instance_lookup, sources_query, report_command, status, reported_profiles),
    ]


@server_hook
def registry_server(server: ServerParts) -> ServerExtension:
    from registry.features.appconfig.plan.leader_step import steps
    from registry.features.appconfig.plan.queue_task import run_queues
    from registry.features.appconfig.plan.release_splitter import ChunkSender
    from registry.features.appconfig.rollout.leader_task import run_rollouts
    from registry.features.appconfig.serve import reserved_keys

    sender = ChunkSender(server.state.propose)
    tasks: list[Task] = []
    checks = []
    calls: CallHandlers = {}
    if root := server.settings.release_dir:
        from registry.agent.self_checks.declaration import agent_check
        from registry.features.appconfig.plan.directory_task import ServedDirectory
        from registry.features.appconfig.serve.directory_start import AwaitDirectoryCall

        directory = ServedDirectory(server, sender, root)
        tasks.append(directory.run)
        calls = {AwaitDirectoryCall: directory.await_start}
        checks.append(agent_check(name="release-dir", run=directory.findings, where="leader"))
    return ServerExtension(
        guards=[reserved_keys.guard(server.state)],
        preparations=steps(server, sender),
        leader_tasks=[
            partial(run_rollouts, server),
            partial(run_queues, server, sender),
            partial(sender.delete_leftovers, server.state.machine.reader),
            *tasks,
        ],
        self_checks=checks,
        calls=calls,
    )


@agent_hook
def registry_agent(config: AgentConfig) -> AgentExtension:
    from registry.features.appconfig.metrics import METRICS

    return AgentExtension(
        metrics=METRICS,
        state_gauges=[_gauges],
        tasks=[_confirm_checks, _send_reports],
        configurations=_configurations,
        releases=_releases,
        watch_configuration=_watch,
    )


def _gauges(reader: Reader) -> list[StateGauge]:
    from registry.features.appconfig.rollout.gauges import rollout_gauges

    return list(rollout_gauges(reader))


def _configurations(actor: Actor) -> Configurations:
    from registry.features.appconfig.serve.plugin_api import AgentConfigurations

    return AgentConfigurations(actor)


def _releases(actor: Actor) -> Releases:
    from registry.features.appconfig.propose.plugin_api import AgentReleases

    return AgentReleases(actor)


def _watch(caller: Caller, watch: WatchDefinition) -> Results:
    from registry.features.appconfig.serve.watches import results

    return results(caller, watch)


async def _confirm_checks(agent: AgentFacade) -> None:
    from registry.features.appconfig.rollout.check_attester import Attester

    await Attester(agent).run()


async def _send_reports(agent: AgentFacade) -> None:
    from registry.features.appconfig.serve.report_outbox import Outbox

    await agent.part(Outbox).run(agent)


@http_hook
def registry_http(agent: HttpParts) -> HttpExtension:
    from registry.features.appconfig.propose import endpoints as releases
    from registry.features.appconfig.rollout import endpoints as rollouts
    from registry.features.appconfig.serve import endpoints as serving
    from registry.features.appconfig.serve import kv_view

    return HttpExtension(
        routes=[
            releases.routes,
            rollouts.routes,
            serving.routes,
            kv_view.routes,
        ]
    )
