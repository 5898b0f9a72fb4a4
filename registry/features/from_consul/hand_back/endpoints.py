"""`/v1/agent/consul-files`: prepares this agent's data directory for Consul.

Most agents never get such a request, so the handlers import what they need.
"""

from registry.agent.facade import AgentFacade
from registry.features.from_consul.hand_back.responses import ConsulFilesObject, ConsulFilesReport
from registry.http.api import ApiRequest, Routes
from registry.http.endpoints.agent_info import AGENT_WRITE
from registry.http.operations import ErrorResponse, Parsed, QueryFlag
from registry.state.backup.consul.versions import OLDEST, parse_version

routes = Routes()

_PATH = "/v1/agent/consul-files"
_VERSION = Parsed(
    "version",
    "The version of Consul, such as 1.8.4. A server needs it to write; else the default is 1.7.",
    parse=parse_version,
    invalid=ErrorResponse(400, "Invalid version: …"),
)
_CHECK = QueryFlag(
    "check", "Also run the installed Consul to validate the configuration.", is_strict=True
)
_STOP = QueryFlag("stop", "Then stop the agent, without leaving.", is_strict=True)
_NO_VERSION = ErrorResponse(400, "Missing version")
_NO_DIRECTORY = ErrorResponse(400, "This agent has no data directory")


@routes.get(_PATH, _CHECK, _NO_DIRECTORY, AGENT_WRITE)
async def consul_files(request: ApiRequest) -> ConsulFilesReport:
    """Report whether the data directory is ready for Consul, and what a switch would lose.

    GET, PUT and DELETE on this path also need `operator:write`.
    """
    from registry.features.from_consul.hand_back.keeper import HandBack, is_outdated
    from registry.features.from_consul.hand_back.losses import Examiner

    agent = await _agent_of(request)
    version, findings = (
        await agent.part(Examiner).examine(agent) if _CHECK.of(request) else ("", [])
    )
    files = await agent.part(HandBack).files(agent.config)
    return ConsulFilesReport(
        files.written, files.index, files.servers, await is_outdated(agent), version, findings
    )


@routes.put(
    _PATH, _VERSION, _STOP, _NO_VERSION, _NO_DIRECTORY, ErrorResponse(409, "…"), AGENT_WRITE
)
async def write_consul_files(request: ApiRequest) -> ConsulFilesObject:
    """Write Consul's files into the data directory, and refuse registrations from now on.

    A server also writes a snapshot of its state. Its freeze (`/v1/operator/freeze`) must have
    reached the stage "handed-over".
    """
    from registry.features.from_consul.hand_back.keeper import HandBack

    agent = await _agent_of(request)
    version = _VERSION.of(request) or OLDEST
    stops = _STOP.of(request)
    if agent.config.server and not _VERSION.of(request):
        raise _NO_VERSION.error()
    await agent.part(HandBack).write(request.caller, version)
    if not agent.config.server:
        await agent.sync.flush()  # finish pending deregistrations: Consul would lack their tokens
    files = await agent.part(HandBack).files(agent.config)
    if stops:
        agent.process.stop_for_successor()
    return files


@routes.delete(_PATH, _NO_DIRECTORY, AGENT_WRITE)
async def withdraw_consul_files(request: ApiRequest) -> None:
    """Undo the preparation for Consul, and accept registrations again.

    On a server, Consul can then no longer start in the directory. This also clears `Outdated`, so
    any writes that Consul has accepted are given up.
    """
    from registry.features.from_consul.hand_back.keeper import HandBack

    agent = await _agent_of(request)
    await agent.part(HandBack).undo(agent)


async def _agent_of(request: ApiRequest) -> AgentFacade:
    agent = request.agent
    (await request.caller.permissions()).validate("operator", "", "write")
    if agent.config.dev_mode or not agent.config.data_dir:
        raise _NO_DIRECTORY.error()
    return agent
