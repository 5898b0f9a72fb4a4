"""A browser for each worker, an agent with data for each file, and new windows for each test."""

import re
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest
from playwright.sync_api import (
    Browser,
    ConsoleMessage,
    Dialog,
    Locator,
    Page,
    Request,
    expect,
    sync_playwright,
)

from registry.features.console.files import BUILT
from registry.testing.agent_thread import AgentThread
from registry.testing.process import AgentProcess
from support.fixtures.options import Options
from support.inputs import shop

#: Time limit for a page to show its content. Tests in parallel open many pages at once.
PATIENCE_MS = 15_000

#: A name for 127.0.0.1 that browsers do not trust: its pages lack `crypto.subtle`, for example.
INSECURE_HOST = "registry.test"

#: Logs violations of the page's own policy to the console.
TELL_VIOLATIONS = """
addEventListener("securitypolicyviolation", (event) =>
  console.error(`${event.violatedDirective} forbids ${event.blockedURI} ${event.sample}`));
"""


#: The API returns this status for objects that do not exist yet, and browsers log each such
#: response.
NONE_YET = re.compile(r"status of 404 .*/v1/(kv|coordinate/node|release/rollout)(/|%2F)")


@pytest.fixture(scope="package")
def browser() -> Iterator[Browser]:
    # The shell is the same engine without the menus and toolbars, which make each window costly.
    program = shutil.which("chromium-headless-shell") or shutil.which("chromium")
    if program is None:
        pytest.skip("chromium is not installed")
    with sync_playwright() as playwright:
        # Containers do not support the sandbox, and the pages are trusted.
        expect.set_options(timeout=PATIENCE_MS)
        browser = playwright.chromium.launch(
            executable_path=program,
            chromium_sandbox=False,
            args=[f"--host-resolver-rules=MAP {INSECURE_HOST} 127.0.0.1", "--no-proxy-server"],
        )
        yield browser
        browser.close()


def _fill_shop(agent: AgentProcess) -> None:
    shop.fill(agent.client)
    shop.release(agent.client)


@pytest.fixture(scope="module")
def agent_options() -> Options:
    """An agent with the data of a shop. Files do not share one: their order varies."""
    if not (BUILT / "index.html").exists():
        pytest.skip("the web UI is not built: run `make ui`")
    return {"arguments": ("-dev", "-ui"), "prepare": _fill_shop}


@pytest.fixture
def problems() -> Iterator[list[str]]:
    """Errors found in the test's pages. The test fails if any remain at its end."""
    found: list[str] = []
    yield found
    assert not found, "\n".join(found)


@pytest.fixture
def open_window(
    browser: Browser, agent: AgentProcess, problems: list[str]
) -> Iterator[Callable[..., Page]]:
    """Opens a window of a new user, with the options of Playwright's `new_context`.

    Addresses for its `goto` are relative to the datacenter: `services/web`.
    """

    def listen(page: Page, host: str) -> None:
        def on_console(message: ConsoleMessage) -> None:
            text = f"{message.text} {message.location['url']}"
            if message.type in ("error", "warning") and not NONE_YET.search(text):
                problems.append(f"{page.url} logs {text}")

        def on_request(request: Request) -> None:
            if not request.url.startswith((f"http://{host}/", "data:", "blob:")):
                problems.append(f"{page.url} asks {request.url}")

        def on_dialog(dialog: Dialog) -> None:
            if dialog.type != "beforeunload":
                problems.append(f"{page.url} says {dialog.message}")
            dialog.accept()

        page.on("console", on_console)
        page.on("request", on_request)
        page.on("pageerror", lambda error: problems.append(f"{page.url} fails: {error}"))
        page.on("dialog", on_dialog)

    with ExitStack() as windows:

        def open_window(
            at: AgentProcess | AgentThread = agent, host: str = "", **options: Any
        ) -> Page:
            address = f"{host}:{at.http_address.rpartition(':')[2]}" if host else at.http_address
            options = {"base_url": f"http://{address}/ui/dc1/", "locale": "en-US"} | options
            context = browser.new_context(**options)
            windows.callback(context.close)
            context.set_default_timeout(PATIENCE_MS)
            context.add_init_script(TELL_VIOLATIONS)
            page = context.new_page()
            listen(page, address)
            return page

        yield open_window


@pytest.fixture
def page(open_window: Callable[..., Page]) -> Page:
    return open_window()


@pytest.fixture
def take_picture(request: pytest.FixtureRequest) -> Callable[[Page | Locator, str], None]:
    """Saves a screenshot of a window, or of a part of it, in `build/screenshots`."""
    folder = request.config.rootpath / "build" / "screenshots"
    return lambda page, name: page.screenshot(path=folder / f"{name}.png")
