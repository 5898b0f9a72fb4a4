"""A tab stays open while its agent gets a new version of the UI."""

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from registry.features.console.files import BUILT
from registry.testing.process import AgentProcess

#: More than the age up to which a page counts as new.
LATER_MS = 60_000


def next_version(built: Path, target: Path) -> None:
    """Copy the files under names with other hashes, as if each had changed."""
    names = {path.name: f"new-{path.name}" for path in (built / "assets").iterdir()}
    shutil.copytree(built, target)
    for path in [target / "index.html", *(target / "assets").iterdir()]:
        content = path.read_bytes()
        for old, new in names.items():
            content = content.replace(old.encode(), new.encode())
        path.write_bytes(content)
        path.rename(path.with_name(names.get(path.name, path.name)))


#: Browsers log that files of the old version are missing.
GONE = "/assets/"


@pytest.mark.essential
def test_a_page_opens_after_an_upgrade(
    open_window: Callable[..., Page], problems: list[str], tmp_path: Path
) -> None:
    next_version(BUILT, tmp_path / "next")
    current = tmp_path / "current"
    current.symlink_to(BUILT)
    arguments = ("-server", "-bootstrap", f"-ui-dir={current}")
    with AgentProcess(tmp_path / "agent", arguments=arguments) as agent:
        page = open_window(agent)
        page.clock.install()
        page.goto(f"http://{agent.http_address}/")
        link = page.get_by_role("link", name="Services", exact=True)
        link.wait_for()
        current.unlink()
        current.symlink_to(tmp_path / "next")
        page.clock.fast_forward(LATER_MS)
        link.click()
        expect(page.get_by_role("heading", name="Services", exact=True)).to_be_visible()
        page.close()
    problems[:] = [each for each in problems if GONE not in each]
