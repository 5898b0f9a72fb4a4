"""An agent process with the log engine "switched", which fails while the file `down` exists.

It has a warning while the file `unsafe` exists.
"""

from pathlib import Path

from registry.testing.process import AgentProcess

_PLUGIN = """
from pathlib import Path

from registry.hooks import EngineDescription, LogEngine, hookimpl
from registry.testing.memory_engine import LogInMemory

class Log(LogInMemory):
    async def claim(self, holder, ttl_s):
        fail_if_down()
        return await super().claim(holder, ttl_s)

    async def read(self, first):
        fail_if_down()
        return await super().read(first)

    async def describe(self):
        is_unsafe = (Path(__file__).parents[1] / "unsafe").exists()
        warnings = ("db.example has no standby; add one.",) if is_unsafe else ()
        return EngineDescription(host="db.example:5432", warnings=warnings)

def fail_if_down():
    if (Path(__file__).parents[1] / "down").exists():
        raise ConnectionError("db.example refuses")

@hookimpl
def registry_log_engines():
    logs = {}
    return [LogEngine(name="switched", open=lambda settings, name: logs.setdefault(name, Log()))]
"""


def write_plugin(directory: Path) -> Path:
    """Return a new directory for `-plugin-dir`."""
    plugins = directory / "engine"
    plugins.mkdir()
    (plugins / "switched.py").write_text(_PLUGIN)
    return plugins


def agent_with_engine(directory: Path, **config: object) -> AgentProcess:
    config.setdefault("performance", {"rpc_hold_timeout": "1s"})
    arguments = ("-dev", "-ui", f"-plugin-dir={write_plugin(directory)}")
    return AgentProcess(directory, arguments=arguments, config=config)
