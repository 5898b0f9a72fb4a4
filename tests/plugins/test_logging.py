"""A plugin's lines appear in the agent's log, and its logging setup reveals no secret."""

import json
from pathlib import Path

import httpx
import pytest

from registry.testing import wait_until
from registry.testing.process import AgentProcess
from support.plugins.libraries import stand_in

pytestmark = [pytest.mark.slow, pytest.mark.fresh_interpreter]

SPEAKING = """
import logging, logging.config
from registry.hooks import HttpRoute, hookimpl
from starlette.responses import Response
from starlette.routing import Route

logger = logging.getLogger(__name__)
{setup}
logger.info("imported")

def speak(request):
    logger.debug("a detail")
    logger.info("spoke: count=%d", 3)
    logger.info(f"read {{request.url.query}}")
    logger.error("it failed", exc_info=ValueError("the reason"))
    logging.getLogger("acme.library").info("of a library")
    logging.getLogger("speaker").info("of a library")
    return Response()

@hookimpl
def registry_http_routes():
    return [HttpRoute(Route("/v1/speak", speak))]
"""

SETUPS = {
    "basic": "logging.basicConfig(level=logging.DEBUG, force=True)",
    "dictionary": "logging.config.dictConfig({'version': 1, "
    "'handlers': {'out': {'class': 'logging.StreamHandler'}}, "
    "'root': {'level': 'DEBUG', 'handlers': ['out']}, "
    "'loggers': {__name__: {'handlers': ['out'], 'propagate': False}, "
    "'httpx': {'level': 'DEBUG', 'handlers': ['out']}, 'urllib3': {'level': 'DEBUG'}}})",
    "handler": "logger.addHandler(logging.StreamHandler())",
}


def write_plugin(root: Path, form: str, setup: str = "") -> tuple[str, ...]:
    """Write the plugin `speaker`, and return the agent's flags."""
    code = SPEAKING.format(setup=setup)
    reexport = "from .routes import registry_http_routes"
    files = {
        "file": {"plugins/speaker.py": code},
        "package": {"plugins/speaker/__init__.py": reexport, "plugins/speaker/routes.py": code},
        "installed": {  # in the namespace package `acme`; `-m` finds it in its directory
            "acme/talk/__init__.py": "",
            "acme/talk/plugin.py": reexport,
            "acme/talk/routes.py": code,
            "talk-1.dist-info/METADATA": "Name: talk\nVersion: 1\n",
            "talk-1.dist-info/entry_points.txt": "[registry]\nspeaker = acme.talk.plugin\n",
        },
    }
    for name, text in files[form].items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    return ("-dev",) if form == "installed" else ("-dev", "-plugin-dir=plugins")


@pytest.mark.parametrize("form", ["file", "package", "installed"])
def test_a_plugins_lines_appear_like_the_agents(tmp_path, form):
    flags = (*write_plugin(tmp_path, form), "-log-level=info", "-log-json", "-log-file=own.log")
    with AgentProcess(tmp_path, arguments=flags) as agent:
        url = f"http://{agent.http_address}/v1/agent/monitor?loglevel=debug"
        with httpx.stream("GET", url, trust_env=False, timeout=20) as monitor:
            agent.client.get("/v1/speak")
            agent.client.get("/v1/status/leader")
            line = next(it for it in monitor.iter_lines() if "a detail" in it or "/leader" in it)
    module = "agent.plugin.speaker" + ("" if form == "file" else ".routes")
    assert line.endswith(f"[DEBUG] {module}: a detail")
    written = "".join(each.read_text() for each in tmp_path.glob("own*.log"))
    own = [it for it in map(json.loads, written.splitlines()) if it["@module"] == module]
    assert [it["@message"] for it in own] == ["imported", "spoke", "read ", "it failed"]
    assert own[1]["count"] == "3"
    assert "ValueError: the reason" in own[3]["stacktrace"]
    assert "of a library" not in written + agent.log_path.read_text()


@pytest.mark.parametrize("setup", SETUPS)
def test_a_plugins_logging_setup_prints_each_line_once(tmp_path, setup):
    with AgentProcess(tmp_path, arguments=write_plugin(tmp_path, "file", SETUPS[setup])) as agent:
        agent.client.get("/v1/speak")
    lines = agent.log_path.read_text().splitlines()
    (line,) = (each for each in lines if "spoke" in each)
    assert line.endswith("[INFO]  agent.plugin.speaker: spoke: count=3")
    # The plugin has asked for the lines of the libraries that it calls.
    assert sum("of a library" in each for each in lines) == (0 if setup == "handler" else 2)


@pytest.mark.essential
@pytest.mark.parametrize("setup", ["basic", "dictionary"])
@pytest.mark.parametrize("scheme", ["http", "json"], ids=["httpx", "apprise"])
def test_a_plugins_logging_setup_does_not_reveal_the_url_of_notify(
    tmp_path, monkeypatch, setup, scheme
):
    monkeypatch.delenv("REGISTRY_IGNORE_PLUGINS")
    flags = write_plugin(tmp_path, "file", SETUPS[setup])
    with stand_in() as (address, received):
        notify = {"url": f"{scheme}://{address}/a-secret", "changes": True}
        if scheme == "http":
            notify["secret"] = "signs each message of this test"
        config: dict[str, object] = {"plugins": {"settings": {"notify": notify}}}
        with AgentProcess(tmp_path, arguments=flags, config=config) as agent:
            (tmp_path / "files/web").mkdir(parents=True)
            (tmp_path / "files/web/default.yaml").write_text("color: red\n")
            agent.run("release", "apply", "-m=red", str(tmp_path / "files"))
            wait_until(lambda: b"a-secret" in received, agent.log_tail)
            agent.stop()
    assert "a-secret" not in agent.log_path.read_text()


def test_a_librarys_own_thread_writes_to_the_librarys_log_file(tmp_path):
    setup = (
        "import threading; library = logging.getLogger('library'); library.setLevel('INFO'); "
        "library.addHandler(logging.FileHandler('library.log')); "
        "threading.Thread(target=library.info, args=['uploaded']).start()"
    )
    with AgentProcess(tmp_path, arguments=write_plugin(tmp_path, "file", setup)):
        wait_until(lambda: (tmp_path / "library.log").read_text() == "uploaded\n", "the line")


def test_a_plugins_warning_is_shown_if_the_start_fails(tmp_path):
    flags = (
        *write_plugin(tmp_path, "file", "logger.warning('no licence')"),
        "-config-file=wrong.json",
    )
    (tmp_path / "wrong.json").write_text('{"plugins": {"settings": {"speaker": {}}}}')
    agent = AgentProcess(tmp_path, arguments=flags).start(wait=False)
    assert agent.process.wait(60) == 1
    assert agent.log_path.read_text().count("no licence") == 1


#: The handler holds a line of its thread until the agent begins to print the early lines.
LATE_LINE = """
import threading
entered, printing = threading.Event(), threading.Event()

class Slow(logging.Handler):
    def handle(self, record):
        if record.msg == "late":
            entered.set()
            printing.wait()

class First:
    def __str__(self):
        printing.set()
        thread.join()
        return "first"

logger.addHandler(Slow())
thread = threading.Thread(target=logger.info, args=["late"], daemon=True)
thread.start()
entered.wait()
logger.info(First())
"""


def test_the_agent_starts_while_a_plugins_thread_logs(tmp_path):
    with AgentProcess(tmp_path, arguments=write_plugin(tmp_path, "file", LATE_LINE)) as agent:
        agent.client.get("/v1/speak")
    assert "agent.plugin.speaker: imported" in agent.log_path.read_text()


@pytest.mark.parametrize(
    "setup",
    [
        "logging.setLoggerClass(type('Loud', (logging.Logger,), {'shout': logging.Logger.error})); "
        "logging.getLogger(__name__).shout('heard')",
        "logger.handle(logger.makeRecord(logger.name, 40, 'a.py', 1, 'heard', (), exc_info=None))",
        "logger.error('heard', extra={'name': 'database'})",
    ],
    ids=["own class", "own record", "extra"],
)
def test_a_plugin_may_use_the_whole_interface_of_a_logger(tmp_path, setup):
    with AgentProcess(tmp_path, arguments=write_plugin(tmp_path, "file", setup)) as agent:
        pass
    assert "[ERROR] agent.plugin.speaker: heard\n" in agent.log_path.read_text()


#: Django logs a view's exception after the view has ended, so no code of the plugin is running.
DJANGO = """
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.urls import path
from registry.hooks import HttpRoute, hookimpl
from starlette.routing import Mount

urlpatterns = [path("order", lambda request: 1 / 0)]
handlers = {"console": {"class": "logging.StreamHandler"}}
logging = {"version": 1, "handlers": handlers, "root": {"handlers": ["console"]}}
logging["disable_existing_loggers"] = False
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], LOGGING=logging)

@hookimpl
def registry_http_routes():
    return [HttpRoute(Mount("/shop", get_asgi_application()))]
"""


def test_the_error_of_a_mounted_framework_reaches_the_plugins_handler(tmp_path):
    (tmp_path / "shop.py").write_text(DJANGO)
    with AgentProcess(tmp_path, arguments=("-dev", "-plugin-dir=shop.py")) as agent:
        agent.client.get("/shop/order", accept=(500,))
    assert "ZeroDivisionError" in agent.log_path.read_text()


def test_a_plugin_that_cannot_be_loaded_is_an_error_in_the_agents_log(tmp_path):
    (tmp_path / "broken.py").write_text("import absent_library")
    flags = ("-dev", "-plugin-dir=broken.py", "-log-file=own.log")
    with AgentProcess(tmp_path, arguments=flags) as agent:
        pass
    for log in (agent.log_path, *tmp_path.glob("own*.log")):
        (line,) = (each for each in log.read_text().splitlines() if "plugin failed" in each)
        assert "[ERROR] agent.plugins: plugin failed plugin=broken hook=load" in line
