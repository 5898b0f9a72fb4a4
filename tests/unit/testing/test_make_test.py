"""A green `make test` means that every selected test passed, at its only try."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from support.runs import campaigns
from support.runs.campaign import SCALE_VARIABLE
from support.runs.long_tests import LIST
from support.runs.selection import REQUIRE_PROGRAMS
from tools.docs.terminal import copy_makefile

REPOSITORY = Path(__file__).resolve().parents[3]

PLUGINS = [f"support.runs.{name}" for name in ("edges", "file_times", "long_tests", "selection")]
CONFTEST = f"pytest_plugins = {PLUGINS}"
FAILS_AFTER_ANOTHER = """
seen = []
def test_first(): seen.append(1)
def test_second(): assert not seen
"""
SKIPPED = "import pytest\ndef test_it(): pytest.skip({!r})"
MARKED = """
import pytest
def test_plain(): pass
@pytest.mark.slow
def test_slow(): assert False
@pytest.mark.campaign
def test_campaign(): assert False
"""
LONG_AND_QUICK = """
import pytest, time
@pytest.fixture(scope="module", autouse=True)
def shared(): time.sleep(0.4)
@pytest.mark.parametrize("number", range(20))
def test_quick(number): pass
def test_long(): time.sleep(0.3)
@pytest.mark.always
def test_story(): time.sleep(0.3)
"""
STORY_AND_DETAIL = """
import pytest
pytestmark = pytest.mark.slow
@pytest.mark.essential
def test_story(): pass
def test_detail(): pass
"""
LONG_IDS = ["tests/test_planted.py::test_long", "tests/test_planted.py::test_story"]
FAILING_EXAMPLE = """
from hypothesis import given, strategies
@given(strategies.integers())
def test_it(number): assert number < 1000
"""


def make(
    target: str, tests: str, folder: Path, file: str = "test_planted.py", **variables: str
) -> tuple[bool, str]:
    return run(["make", *target.split(), "JOBS=0"], tests, folder, file, **variables)


def ci(phases: str, tests: str, folder: Path, file: str = "test_planted.py") -> tuple[bool, str]:
    """Run `.ci/run` as a user who is not root, and who has all programs."""
    (folder / "bin").mkdir()
    (folder / "bin" / "id").write_text("#!/bin/sh\necho 1000\n")
    (folder / "bin" / "id").chmod(0o755)
    given = {
        f"REGISTRY_TEST_{name}": "unused"
        for name in ("CONSUL", "KUBERNETES", "VAULT", "OTHER_PYTHON", "NEW_ETCD")
    }
    given |= {"PYTHON": sys.executable, "TEST_TOOLS": str(Path(sys.executable).parent)}
    given |= {"PATH": f"{folder / 'bin'}:{os.environ['PATH']}", "PYTEST_ARGS": "-n 1"}
    return run(["bash", ".ci/run", *phases.split()], tests, folder, file, **given)


def run(
    command: list[str], tests: str, folder: Path, file: str, **variables: str
) -> tuple[bool, str]:
    """Run the repository's own recipes on planted tests; return success and the output."""
    (folder / ".ci").mkdir()
    shutil.copy2(REPOSITORY / ".ci/run", folder / ".ci/run")
    copy_makefile(folder)
    (folder / "tests" / "simulation").mkdir(parents=True)
    (folder / "plugins").mkdir()
    (folder / "tests" / "conftest.py").write_text(CONFTEST)
    (folder / "tests" / file).parent.mkdir(exist_ok=True)
    (folder / "tests" / file).write_text(tests)
    inherited = ("MAKE", "PYTEST_", REQUIRE_PROGRAMS, SCALE_VARIABLE)
    environment = {k: v for k, v in os.environ.items() if not k.startswith(inherited)}
    environment |= {"PYTHONPATH": str(REPOSITORY / "tests"), **variables}
    environment["PYTEST_ADDOPTS"] = "-p no:hypothesispytest"  # a slow import
    environment["VENV"] = str(folder / ".venv")  # also for the copy that `.ci/run` makes
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True)
    return done.returncode == 0, done.stdout + done.stderr


def test_a_test_that_fails_only_after_another_one_fails_the_run(tmp_path: Path) -> None:
    passed, output = make("test", FAILS_AFTER_ANOTHER, tmp_path, FOR="first")  # ignored if exported
    assert "1 failed, 1 passed" in output
    assert not passed


@pytest.mark.parametrize(
    ("target", "passed", "left_out"),
    [("test", 21, ["1"]), ("test FOR=planted", 22, []), ("test LONG=run", 22, [])],
)
def test_only_a_plain_run_leaves_out_the_listed_tests_and_says_so(
    tmp_path: Path, target: str, passed: int, left_out: list[str]
) -> None:
    (tmp_path / "tests").mkdir()
    (tmp_path / LIST).write_text("\n".join([*LONG_IDS, "tests/test_gone.py::test_it"]))
    quick = LONG_AND_QUICK.replace("time.sleep", "")
    command = ["make", *target.split(), "JOBS=1"]
    _, output = run(command, quick, tmp_path, "test_planted.py")
    assert f" {passed} passed" in output
    assert re.findall(r"Left out: (\d+) long tests", output) == left_out


@pytest.mark.slow
@pytest.mark.alone
def test_the_long_tests_are_measured_without_their_shared_fixtures(tmp_path: Path) -> None:
    command = ["make", "test", "LONG=record", "JOBS=1"]
    assert run(command, LONG_AND_QUICK, tmp_path, "test_planted.py")[0]
    assert (tmp_path / LIST).read_text().splitlines()[1:] == LONG_IDS


def test_a_failing_example_is_shrunk_on_request(tmp_path: Path) -> None:
    (tmp_path / "test_planted.py").write_text(FAILING_EXAMPLE)
    environment = os.environ | {"PYTHONPATH": str(REPOSITORY / "tests")}
    environment |= {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    plugins = "-p", "support.runs.shrinking", "-p", "_hypothesis_pytestplugin"

    def output(*words: str) -> str:
        command = [sys.executable, "-m", "pytest", *plugins, *words]
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True)
        return done.stdout.decode()

    first = output()
    assert "number=1000," not in first
    (advice,) = re.findall(r"(?m)^\.venv/bin/python -m pytest (.*)", first)
    second = output(*advice.split())
    assert "number=1000," in second
    assert "not shrunk" not in second


def test_a_word_selects_tests_and_other_files_are_not_imported(tmp_path: Path) -> None:
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests" / "test_seconds.py").write_text("def test_it(): pass")
    (tmp_path / "tests" / "test_other.py").write_text("raise ImportError")
    (tmp_path / "tests" / "base.py").write_text("class Base:\n def test_second(self): pass")
    (tmp_path / "tests" / "test_heir.py").write_text("import base\nclass TestIt(base.Base): pass")
    passed, output = make("test FOR=second", FAILS_AFTER_ANOTHER, tmp_path)
    assert "3 passed, 1 deselected" in output
    assert passed


@pytest.mark.slow
def test_a_word_also_selects_among_the_slow_simulations(tmp_path: Path) -> None:
    _, output = make("test-all FOR=slow", MARKED, tmp_path, "simulation/test_planted.py")
    assert "1 failed, 2 deselected" in output


@pytest.mark.slow
def test_test_all_adds_the_slow_tests_but_no_campaign(tmp_path: Path) -> None:
    passed, output = make("test-all", MARKED, tmp_path)
    assert "1 passed, 2 deselected" in output
    assert "Left out" not in output
    assert "FAILED tests/test_planted.py::test_slow" in output
    assert "1 failed, 2 deselected" in output
    assert not passed


@pytest.mark.slow
def test_a_simulation_that_fails_in_the_background_fails_the_run(tmp_path: Path) -> None:
    target = "test-simulated WHEN_IDLE="  # beside other tests, no core may ever be idle
    passed, output = make(target, MARKED, tmp_path, "simulation/test_planted.py")
    assert "FAILED tests/simulation/test_planted.py::test_slow" in output
    assert not passed


@pytest.mark.slow
@pytest.mark.parametrize(
    ("phases", "times", "passes"),
    [
        ("test", ["install", "test"], True),
        ("slow test", ["install", "slow  FAILED", "test"], False),
    ],
)
def test_ci_runs_every_phase_and_ends_with_their_times(
    tmp_path: Path, phases: str, times: list[str], passes: bool
) -> None:
    passed, output = ci(phases, MARKED, tmp_path)
    assert "1 passed" in output
    assert "Left out" not in output
    assert re.findall(r"(?m)^ +\d+ s  (.*)$", output) == ["tests/test_planted.py", *times]
    assert passed == passes


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "directory", "count"),
    [("slow", "clients", 1), ("all slow", "clients", 2), ("slow", "security", 2)],
)
def test_ci_leaves_out_only_the_edges_and_keeps_their_stories(tmp_path, words, directory, count):
    passed, output = ci(words, STORY_AND_DETAIL, tmp_path, f"{directory}/test_planted.py")
    assert f" {count} passed" in output
    assert passed


def test_ci_lists_its_phases_after_a_wrong_name(tmp_path: Path) -> None:
    passed, output = ci("test tset", MARKED, tmp_path)
    assert 'there is no phase "tset"' in output
    phases = ["check", "test", "slow", "alone", "hosts"]
    assert re.findall(r"(?m)^  (\w+)", output) == phases
    assert "passed" not in output
    assert not passed


@pytest.mark.parametrize(
    ("reason", "required", "passes"),
    [
        ("dig is not installed", "", True),
        ("dig is not installed", "1", False),
        ("no Docker engine is running", "1", True),
    ],
)
@pytest.mark.slow
def test_ci_fails_for_a_missing_program(
    tmp_path: Path, reason: str, required: str, passes: bool
) -> None:
    passed, output = make("test", SKIPPED.format(reason), tmp_path, **{REQUIRE_PROGRAMS: required})
    assert reason in output
    assert passed == passes


@pytest.mark.parametrize("name", campaigns.CAMPAIGNS)
def test_the_files_of_a_campaign_exist(name: str) -> None:
    words = [word for line in campaigns.CAMPAIGNS[name].commands(0.01) for word in line.split()]
    files = [word.partition("::")[0] for word in words if word.startswith(("tests/", "plugins/"))]
    paths = [REPOSITORY / file for file in files]
    assert paths or name in (
        "simulation",
        "engine-simulation",
        "overload",
        "rollouts",
        "discovery",
        "mutations",
    )
    assert [path for path in paths if not path.exists()] == []


def test_a_campaign_runs_every_file_that_has_tests_for_campaigns_only() -> None:
    lines = [line for each in campaigns.CAMPAIGNS.values() for line in each.commands(1)]
    run = tuple(word for line in lines for word in line.split() if word.startswith("tests/"))
    files = [path for path in (REPOSITORY / "tests").rglob("test_*.py") if path != Path(__file__)]
    marked = [path for path in files if "mark.campaign" in path.read_text()]
    assert marked
    assert [path for path in marked if not str(path.relative_to(REPOSITORY)).startswith(run)] == []


@pytest.mark.parametrize(("name", "scale"), [("crsh", "1"), ("crash", "0"), ("crash", "many")])
def test_a_wrong_name_or_scale_is_refused(name: str, scale: str) -> None:
    assert isinstance(campaigns.main(name, scale), str)
