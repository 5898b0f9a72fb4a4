"""A plugin with a popular library works, or is refused with a remedy, and the agent stays well.

`make campaign NAME=libraries` runs each plugin for a minute, in an agent of its own. The agents run
side by side, because they mostly wait. They start one after the other, because imports take long.
"""

import operator
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import httpx
import psutil
import pytest

from registry.testing import wait_until
from registry.testing.process import AgentProcess
from support.plugins.libraries import DIRECTORY, PLUGINS, REFUSED, TRACERS, stand_in, target_of
from support.runs.campaign import IS_LONG, size

pytestmark = [pytest.mark.slow, pytest.mark.fresh_interpreter]

CHOSEN = PLUGINS if IS_LONG else ["with_django", "with_gevent", "with_sentry"]
#: How often the check runs before the reload, and again after it: once in a second.
RUNS = size(2, 30)
#: These pools of the agent start their threads on demand, up to a fixed number.
AGENT_POOLS = ("uvloop", "asyncio", "background", "urgent")
#: Held from an agent's start until its check has imported its libraries in the first run.
STARTING = threading.Lock()


@pytest.fixture(scope="module")
def outcomes(tmp_path_factory):
    with ExitStack() as stack:
        roots = {name: tmp_path_factory.mktemp(name) for name in CHOSEN}
        targets = {
            name: stack.enter_context(target_of(name, roots[name] / "server")) for name in CHOSEN
        }
        services = {name: stack.enter_context(stand_in())[0] for name in CHOSEN if name in TRACERS}
        pool = stack.enter_context(ThreadPoolExecutor(len(CHOSEN)))
        yield {
            name: pool.submit(
                try_library,
                new_agent(name, roots[name], services.get(name, "")),
                name,
                targets[name],
            )
            for name in CHOSEN
        }


@pytest.mark.parametrize("plugin", CHOSEN)
def test_a_plugin_with_a_library(outcomes, plugin):
    print(f"{plugin}: {outcomes[plugin].result()}")


REPORTING_PLUGIN = """
from pathlib import Path

import sentry_sdk
from registry.hooks import HttpRoute, hookimpl
from sentry_sdk.integrations.asgi import SentryAsgiMiddleware
from sentry_sdk.integrations.starlette import StarletteIntegration
from starlette.applications import Starlette
from starlette.responses import Response
from starlette.routing import Mount, Route

uploads = []

class Recorder(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        uploads.append(envelope.serialize())

    def flush(self, *arguments, **options):
        Path("uploads").write_bytes(b"".join(uploads))

def note_method(event, hint):
    return {{**event, "tags": {{"method": event["request"]["method"]}}}}

options = dict(dsn="http://key@127.0.0.1:1/1", transport=Recorder, traces_sample_rate=1.0)
options.update(before_send=note_method, attach_stacktrace=True)
{setup}

async def report(request):
    headers = dict(request.headers)
    try:
        raise ValueError(f"{{len(await request.body())}} bytes")
    except ValueError:
        sentry_sdk.capture_exception()
    sentry_sdk.capture_message("with the stack of this thread")
    return Response()

@hookimpl
def registry_http_routes():
    mounted = Starlette(routes=[Route("/report", report, methods=["POST"])])
    return [HttpRoute(Mount("/v1/mounted", SentryAsgiMiddleware(mounted)))]
"""


@pytest.mark.essential
@pytest.mark.parametrize(
    "setup",
    [
        "sentry_sdk.init(**options)",
        "sentry_sdk.init(**options, integrations=[StarletteIntegration()], default_integrations=1)",
        "sentry_sdk.get_global_scope().set_client(sentry_sdk.Client(**options))",
    ],
    ids=["init", "integrations", "client"],
)
def test_sentry_gets_a_plugins_own_reports_and_no_secrets(tmp_path, setup):
    (tmp_path / "reporting.py").write_text(REPORTING_PLUGIN.format(setup=setup))
    with AgentProcess(tmp_path, arguments=("-dev", "-plugin-dir=reporting.py")) as agent:
        agent.client.get("/v1/catalog/service/a-secret")
        httpx.post(
            f"http://{agent.http_address}/v1/mounted/report",
            headers={"X-Consul-Token": "a-secret"},
            json="a-secret",
            trust_env=False,
        ).raise_for_status()
        agent.stop()
    uploads = (tmp_path / "uploads").read_text()  # flushed when the agent exits
    assert "10 bytes" in uploads
    assert uploads.count('"tags":{"method":"POST"}') == 2
    assert "a-secret" not in uploads
    assert '"request":' not in uploads  # older versions of Sentry do not filter its headers
    assert ("Sentry's integrations have no effect" in agent.log_tail()) == ("integrations" in setup)


#: Patches the places where Datadog, Elastic, New Relic and Sentry begin to trace a request.
PATCHING_PLUGIN = """
from starlette.applications import Starlette
from starlette.middleware.errors import ServerErrorMiddleware
from starlette.middleware.exceptions import ExceptionMiddleware
from uvicorn import Config

seen = open("seen", "w", buffering=1)

def traced(app):
    async def call(*arguments):
        print(arguments[-3]["path"], file=seen)
        await app(*arguments)
    return call

for each in (Starlette, ServerErrorMiddleware, ExceptionMiddleware):
    each.__call__ = traced(each.__call__)
Config.loaded_app = property(lambda it: traced(it.kept), lambda it, app: setattr(it, "kept", app))
print("patched", file=seen)
"""


@pytest.mark.essential
def test_a_tracer_of_starlette_or_uvicorn_sees_no_request(tmp_path):
    (tmp_path / "patching.py").write_text(PATCHING_PLUGIN)
    with AgentProcess(tmp_path, arguments=("-dev", "-plugin-dir=patching.py")) as agent:
        agent.client.get("/v1/catalog/service/a-secret")
    assert (tmp_path / "seen").read_text() == "patched\n"


@pytest.mark.campaign
@pytest.mark.parametrize("plugin", list(TRACERS))
def test_a_tracer_gets_a_plugins_own_spans_and_no_requests(tmp_path, plugin):
    with stand_in() as (address, received):
        agent = new_agent(plugin, tmp_path, address)
        with agent:
            for path in ("/v1/acl/info/a-secret", "/v1/kv/a-secret", "/ui/a-secret"):
                url = f"http://{agent.http_address}{path}"
                response = httpx.get(url, headers={"X-Consul-Token": "a-secret"}, trust_env=False)
                assert response.status_code < 500
            # The check starts last, so a span of these requests would arrive before its span.
            check = {"name": "traced", "interval": "1s", plugin: "no server"}
            agent.write_config("check.json", {"check": check})
            agent.run("reload")
            wait_until(lambda: b"a run" in received, agent.log_tail, seconds=60)
            assert agent.stop() == 0
    assert b"a-secret" not in received
    assert b"/v1/agent/" not in received


def new_agent(plugin: str, root: Path, tracing_service: str) -> AgentProcess:
    prefix = ("env", f"{TRACERS[plugin]}=http://{tracing_service}") if plugin in TRACERS else ()
    flags = ("-server", "-bootstrap", "-data-dir=data", f"-plugin-dir={DIRECTORY / plugin}.py")
    return AgentProcess(root, arguments=flags, prefix=prefix)


def resources(agent: AgentProcess, check_id: str) -> tuple[int, ...]:
    """Count the threads outside `AGENT_POOLS`, the descriptors and the children."""
    output = agent.client.get("/v1/agent/checks").json()[check_id]["Output"]
    pooled = sum(output.count(f",{name}_") for name in AGENT_POOLS)
    process = psutil.Process(agent.process.pid)
    return process.num_threads() - pooled, process.num_fds(), len(process.children(recursive=True))


def watch_runs(agent: AgentProcess, check_id: str) -> tuple[int, ...]:
    """Wait until the check has passed `RUNS` times. Returns the usual use of resources."""
    samples = []

    def is_done() -> bool:
        check = agent.client.get("/v1/agent/checks").json()[check_id]
        if not check["Output"]:
            return False
        assert check["Status"] == "passing", check["Output"]
        samples.append(resources(agent, check_id))
        return int(check["Output"].split()[1]) >= RUNS

    wait_until(is_done, agent.log_tail, seconds=60 + 5 * RUNS)
    return tuple(sorted(each)[len(each) // 2] for each in zip(*samples, strict=True))


def try_library(agent: AgentProcess, plugin: str, target: str) -> str:
    def define(name: str) -> None:
        check = {"name": name, "interval": "1s", "timeout": "60s", plugin: target}
        agent.write_config("check.json", {"check": check, "service": {"name": name}})

    def reload(name: str) -> None:
        define(name)
        agent.process.send_signal(signal.SIGHUP)
        wait_until(lambda: f"service={name}" in agent.log_path.read_text(), agent.log_tail)

    def has_run() -> bool:
        return bool(agent.client.get("/v1/agent/checks").json()["first"]["Output"])

    define("first")
    with ExitStack() as stack:
        with STARTING:
            stack.enter_context(agent)
            wait_until(has_run, agent.log_tail, seconds=90)
        process = psutil.Process(agent.process.pid)
        if plugin in REFUSED:
            assert (
                "run this library in a child process" in agent.client.get("/v1/agent/plugins").text
            )
            reload("second")
            outcome = "refused"
        else:
            before = watch_runs(agent, "first")
            reload("second")
            after = watch_runs(agent, "second")
            outcome = f"threads, descriptors and children: {before}, after the reload {after}"
            if IS_LONG:  # after two runs, the agent and the library are still starting threads
                wait_until(
                    lambda: all(map(operator.le, resources(agent, "second"), before, strict=False)),
                    outcome,
                )
        agent.run("kv", "put", "stored", "yes")
        children = process.children(recursive=True)
        assert agent.stop() == 0
        wait_until(lambda: not any(map(is_alive, children)), "the children end")
    with agent:
        assert agent.client.get("/v1/kv/stored?raw").text == "yes"
        assert agent.stop() == 0
    return outcome


def is_alive(process: psutil.Process) -> bool:
    with suppress(psutil.NoSuchProcess):
        return process.status() != psutil.STATUS_ZOMBIE
    return False
