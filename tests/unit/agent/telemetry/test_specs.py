"""The reference of the metrics describes what the code records."""

import re
from pathlib import Path

import registry
from registry.app.reference.metrics import sections

PACKAGE = Path(registry.__file__).parent

#: A call that records a metric, with the literal part of its name.
RECORDING = re.compile(
    r'(?:count|counter|declare|gauge|increment|sample|timer|Gauge|Measured)\(\[?f?"(\w+\.[^"{]+)'
    r'|timed\([\w.]+, "([^"]+)'
)
#: Groups whose names the code puts together. A running cluster is compared with them.
COMPOSED = ("runtime.", "host.", "serf.", "raft.state.", "agent.tls.")


def test_each_recorded_name_is_described_and_each_described_one_recorded() -> None:
    tables = {PACKAGE / "agent/telemetry/specs.py", *PACKAGE.glob("features/*/metrics.py")}
    code = "".join(path.read_text() for path in PACKAGE.rglob("*.py") if path not in tables)
    specs = [spec for group in sections().values() for spec in group]
    names = [spec.name for spec in specs]
    assert len(names) == len(set(names))
    recorded = {"".join(groups) for groups in RECORDING.findall(code)}
    assert len(recorded) > 80
    composed = {name for name in recorded if name.endswith(".")}
    assert recorded - composed - set(names) == set()
    literal = [s.name for s in specs if not s.is_pattern and not s.name.startswith(COMPOSED)]
    assert [name for name in literal if f'"{name}"' not in code] == []
