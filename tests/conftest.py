"""Options and fixtures for all tests."""

import asyncio
import fcntl
import gc
import logging
import math
import os
import resource
import signal
import sys
from collections import defaultdict
from collections.abc import Callable, Generator, Iterator

import pytest
import uvloop
from hypothesis.internal.conjecture import providers

from registry import builtins
from registry.agent.process.collector import YOUNG_OBJECTS_MAX
from support.runs import seeds

builtins.register_state()

# Whether an agent is green, here or in a child process, must not depend on this machine's disk.
os.environ["REGISTRY_DISK_WARNING_PERCENT"] = "100"

# Without compiled modules, each command and each agent takes three times as long to start.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

if sys.platform != "linux":
    # Below a Mac's $TMPDIR, `tmp_path` is too long for a unix socket, whose path has 103 bytes.
    os.environ.setdefault("PYTEST_DEBUG_TEMPROOT", "/tmp")

# A Mac's shell allows 256 open files. Tests hold both ends of hundreds of connections.
_soft_files, _hard_files = resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_NOFILE, (max(_soft_files, min(_hard_files, 4096)), _hard_files))

if not seeds.is_random():
    # Hypothesis also draws the constants of all loaded modules, and has no setting against that.
    # A test's examples would depend on the tests that its worker happened to run before.
    providers._get_local_constants = lambda: providers._local_constants

#: These files take minutes, so they start first.
LONGEST_FILES = ("tests/conformance/test_recorded.py", "tests/examples/test_pages.py")

pytest_plugins = [
    "registry.testing.pytest_plugin",
    "support.fixtures.processes",
    "support.fixtures.simulated",
    "support.fixtures.task_failures",
    "support.forking.popen",
    "support.runs.edges",
    "support.runs.file_times",
    "support.plugins.installed_plugins",
    "support.runs.long_tests",
    "support.runs.progress",
    "support.runs.selection",
    "support.runs.shrinking",
]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--rewrite",
        action="store_true",
        help="update the transcripts in testdata/, the reference pages and the chart's version",
    )


def pytest_configure() -> None:
    """Restore the default signal handlers, so that programs started by tests can be interrupted.

    A shell makes background processes ignore these signals, and their children inherit that.
    """
    for number, handler in (
        (signal.SIGINT, signal.default_int_handler),
        (signal.SIGHUP, signal.SIG_DFL),
        (signal.SIGQUIT, signal.SIG_DFL),
    ):
        if signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, handler)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep the garbage collector away from modules and test items, which live until the end."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.set_threshold(YOUNG_OBJECTS_MAX)
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Generator[None, object, object]:
    """Let one worker at a time import a test file, so that the others find it compiled."""
    if not isinstance(collector, pytest.Module):
        return (yield)
    with collector.path.open() as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        return (yield)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mix the files of all folders evenly, and run the unit tests last.

    The tests of some folders mostly wait, and those of others compute. A mix keeps the cores busy
    without starving an agent. Unit tests are short, so all workers finish at about the same time.
    """
    folders = defaultdict[str, list[str]](list)
    for file in dict.fromkeys(map(_file_of, items)):
        folders[file.removeprefix("tests/").partition("/")[0]].append(file)
    ranks = {
        file: 1 if folder == "unit" else at / len(files)
        for folder, files in folders.items()
        for at, file in enumerate(files)
    }
    ranks |= dict.fromkeys(LONGEST_FILES, -1)
    items.sort(key=lambda item: ranks[_file_of(item)])


def _file_of(item: pytest.Item) -> str:
    return item.nodeid.partition("::")[0]


@pytest.fixture(scope="module", autouse=True)
def _loggers_left_as_found() -> Iterator[None]:
    """Fail if the tests of a file leave the logger changed, which could make later tests fail."""
    root = logging.getLogger("registry")
    before = (root.level, root.propagate, list(root.handlers))
    yield
    assert (root.level, root.propagate, list(root.handlers)) == before


@pytest.fixture(scope="module", autouse=True)
def _reads_take_no_time(request: pytest.FixtureRequest) -> Iterator[None]:
    """In files that use a `ManualClock`, the real time of a read does not count either.

    Otherwise a garbage collection moves the read to a thread, for which `settle` does not wait.
    """
    with pytest.MonkeyPatch.context() as patch:
        if hasattr(request.module, "ManualClock"):
            patch.setattr("registry.server.long_reads.FIRST_SLICE_S", math.inf)
            patch.setattr("registry.runtime.background.LOOP_SLICE_S", math.inf)
        yield


def pytest_asyncio_loop_factories() -> dict[str, Callable[[], asyncio.AbstractEventLoop]]:
    """Run async tests on the same event loop as agents."""
    return {"uvloop": uvloop.new_event_loop}
