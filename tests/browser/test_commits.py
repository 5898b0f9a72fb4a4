"""A commit that the git plugin could not release."""

from collections.abc import Callable, Iterator

import pytest
from playwright.sync_api import Page, expect

from registry.testing.process import AgentProcess, wait_until
from support.fixtures.options import Options
from support.platforms.git_host import GitHost, git_host
from support.plugins.packages import PLUGINS


@pytest.fixture(scope="module")
def host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GitHost]:
    with git_host(tmp_path_factory.mktemp("commits") / "git") as running:
        running.push({"web/default.yaml": "pool: 1"})
        yield running


@pytest.fixture(scope="module")
def agent_options(host: GitHost) -> Options:
    return {
        "arguments": ("-dev", "-ui", f"-plugin-dir={PLUGINS / 'registry-git'}"),
        "config": {"plugins": {"settings": {"registry_git": host.settings()}}},
    }


def test_a_broken_commit_is_shown_with_its_file_and_line(
    page: Page, agent: AgentProcess, host: GitHost, take_picture: Callable[[Page, str], None]
) -> None:
    wait_until(lambda: agent.client.get("/v1/release/commits").json(), "the first commit")
    commit = host.push({"web/default.yaml": "pool: 2\nhosts: @"})[:8]
    main = page.get_by_role("main")
    page.goto("timeline?kind=commit")
    entry = main.get_by_role("listitem").filter(has_text="Commit stopped")
    expect(entry).to_contain_text(commit)
    take_picture(page, "commit-timeline")
    entry.get_by_role("link", name="web", exact=True).click()
    expect(main).to_contain_text(f"Commit {commit} of 127.0.0.1/shop is not served")
    take_picture(page, "commit-application")
    page.goto("applications")
    expect(main).to_contain_text("web: web/default.yaml: YAML is malformed")
    expect(main).to_contain_text("line 2")

    host.push({"web/default.yaml": "pool: 3"})
    expect(main).not_to_contain_text("is not served")
    assert agent.client.get("/v1/appconfig/web").json() == {"pool": 3}
