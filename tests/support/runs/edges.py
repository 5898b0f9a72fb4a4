"""A pytest plugin that leaves most slow tests of the edges out of the default run of CI.

An *edge* is where the product meets something outside it: a browser, a plugin's service, a client,
the manual's examples, a log engine, Consul, or the real processes and networks of a cluster, whose
rules the simulator checks. With `--edges=stories`, a slow test of an edge runs only if it has the
marker `essential`. That marks one story for each edge, and every test of lost data, permissions,
upgrades and stored formats.
"""

import pytest

EDGES = (
    "plugins/",
    "tests/browser/",
    "tests/clients/",
    "tests/cluster/",
    "tests/engines/",
    "tests/examples/",
    "tests/from_consul/",
    "tests/plugins/",
)
ESSENTIAL_FOLDERS = ("tests/cluster/lost_data/",)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--edges",
        choices=("all", "stories"),
        default="all",
        help="which slow tests of the edges run; stories: only those marked essential",
    )


@pytest.hookimpl(trylast=True)  # after `selection.py` has marked whole directories as slow
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.getoption("--edges") == "stories":
        config.hook.pytest_deselected(items=list(filter(_is_left_out, items)))
        items[:] = [item for item in items if not _is_left_out(item)]


def _is_left_out(item: pytest.Item) -> bool:
    markers = {marker.name for marker in item.iter_markers()}
    is_essential = "essential" in markers or item.nodeid.startswith(ESSENTIAL_FOLDERS)
    return item.nodeid.startswith(EDGES) and "slow" in markers and not is_essential
