"""The hooks of features: a mistake in an implementation is never silent."""

import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from registry.agent.extensions import AgentExtension, agent_hook
from registry.config.values import AgentConfig
from registry.plugins import Plugins
from registry.plugins.record import BUILTIN

EXTENSION = AgentExtension()
FEATURE = SimpleNamespace(any_name=agent_hook(lambda config: EXTENSION))

MISTAKES = """\
from registry.agent.extensions import AgentExtension, agent_hook
from registry.config.values import AgentConfig
from registry.http.extensions import HttpExtension

@agent_hook
def right(config: AgentConfig) -> AgentExtension: return AgentExtension()
@agent_hook  # wrong
def parameter(config: str) -> AgentExtension: return AgentExtension()
@agent_hook  # wrong
def result(config: AgentConfig) -> HttpExtension: return HttpExtension()
field = AgentExtension(task=[])  # wrong
item = AgentExtension(tasks=[len])  # wrong
"""


@pytest.mark.parametrize(("source", "found"), [(BUILTIN, [EXTENSION]), ("a file", [])])
def test_only_a_feature_implements_them(source: str, found: list[AgentExtension]) -> None:
    plugins = Plugins()
    plugins.add("mine", FEATURE, source=source)
    assert plugins.from_features(agent_hook, AgentConfig()) == found
    assert ("only built-in features" in str(plugins.report()[0]["Errors"])) == (not found)


def test_a_function_without_its_decorator_is_reported() -> None:
    plugins = Plugins()
    plugins.add("mine", SimpleNamespace(**vars(FEATURE), registry_http=len), source=BUILTIN)
    assert "lacks the decorator" in str(plugins.report()[0]["Errors"])


@pytest.mark.slow
def test_mypy_checks_an_implementation(tmp_path: Path) -> None:
    (tmp_path / "mistakes.py").write_text(MISTAKES)
    command = [sys.executable, "-m", "mypy", str(tmp_path / "mistakes.py")]
    root = Path(__file__).parents[3]
    output = subprocess.run(command, cwd=root, capture_output=True, text=True, check=False).stdout
    errors = {line.split(":")[1] for line in output.splitlines() if ": error:" in line}
    lines = enumerate(MISTAKES.splitlines(), 1)
    assert errors == {str(number) for number, line in lines if line.endswith("# wrong")}, output
