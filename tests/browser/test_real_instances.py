"""The page of an application whose instances are real programs."""

import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
from playwright.sync_api import expect

from browser.access.users import press
from browser.test_applications import apply, row
from browser.test_pages import WIDE
from registry.testing.process import wait_until

#: Each program keeps its pool size in a file with the name of its instance, and refuses the size 0.
WITH_CLIENT = """
import sys
from dataclasses import dataclass
from pathlib import Path
from registry_agent_client import SyncRegistry

@dataclass
class Settings:
    pool: int

    def __post_init__(self):
        if not self.pool:
            raise ValueError("the pool is empty")

app, instance = sys.argv[1:]
with SyncRegistry() as registry, registry.service(app, id=instance, ttl="3s"):
    config = registry.config(app, into=Settings)
    for value in config.changes():
        Path(instance).write_text(str(value.pool))
"""
UNDER_EXEC = '[ "$POOL" = 0 ] && exit 3; printf %s "$POOL" > "$0"; exec sleep 600'


def command_of(kind: str, app: str, instance: str) -> list[str]:
    if kind == "client":
        return [sys.executable, "-c", WITH_CLIENT, app, instance]
    names = f"-service={app}", f"-instance={instance}"
    options = "-env=POOL", "-register", *names, "-health-interval=1s", "-settle=0"
    program = "sh", "-c", UNDER_EXEC, instance
    return [sys.executable, "-m", "registry", "appconfig", "exec", app, *options, "--", *program]


@pytest.fixture(params=["client", "exec"])
def app(request, agent, tmp_path, monkeypatch):
    """The name of an application with two running instances."""
    name = f"with-{request.param}"
    manifest = "rollout: {bake: 1s, timeout: 60s}"
    files = {"registry.yaml": manifest, f"{name}/default.yaml": "pool: 5"}
    apply(agent.client, Repository=name, Files=files, Message="First release")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("REGISTRY_HTTP_ADDR", agent.http_address)
    monkeypatch.setenv("REGISTRY_CACHE_DIR", str(tmp_path / "cache"))
    with ExitStack() as stack:
        for instance in "one", "two":
            command = command_of(request.param, name, instance)
            process = stack.enter_context(subprocess.Popen(command, stdin=subprocess.DEVNULL))
            stack.callback(process.terminate)
        yield name


def wait_for_pools(size: str) -> None:
    def pools() -> list[str]:
        return [path.read_text() for path in map(Path, ("one", "two")) if path.exists()]

    wait_until(lambda: pools() == [size, size], lambda: f"{size}, not {pools()}", seconds=60)


def test_a_value_reaches_the_programs_and_a_fatal_one_is_rolled_back(
    open_window, app, take_picture
):
    page = open_window(viewport=WIDE)
    main, dialog = page.get_by_role("main"), page.get_by_role("dialog")
    outcome = main.get_by_role("region", name="Last release")

    def expect_instances(size: str) -> None:
        wait_for_pools(size)
        main.get_by_role("link", name="Instances").click()
        expect(main).to_contain_text("2 up to date", timeout=60_000)

    def release(size: str) -> None:
        main.get_by_role("link", name="Configuration").click()
        main.get_by_role("button", name="pool").click()
        main.get_by_label("Value", exact=True).fill(size)
        press(main, "Review the change")
        expect(dialog).to_contain_text("It is rolled out in 2 steps")
        press(dialog, "Release")

    page.goto(f"applications/{app}")
    expect_instances("5")
    release("8")
    expect(outcome).to_contain_text("was rolled out", timeout=60_000)
    expect_instances("8")

    release("0")
    expect(outcome).to_contain_text("failed and was rolled back", timeout=60_000)
    expect(row(outcome, "rejected the release")).to_have_count(1)
    take_picture(page, f"{app}-failed")
    wait_for_pools("8")

    main.get_by_role("link", name="Releases").click()
    row(main, "First release").get_by_role("button", name="Roll back to").click()
    expect(row(dialog, "pool")).to_contain_text("8 → 5")
    press(dialog, "Roll back")
    expect_instances("5")
