"""The pages name the log engine and its state, also without a leader."""

from collections.abc import Callable
from pathlib import Path

from playwright.sync_api import Page, expect

from support.log_engines.switched_engine import agent_with_engine


def test_the_pages_explain_an_outage_of_the_engine(
    open_window: Callable[..., Page],
    take_picture: Callable[[Page, str], None],
    problems: list[str],
    tmp_path: Path,
) -> None:
    with agent_with_engine(tmp_path) as agent:
        (tmp_path / "unsafe").touch()
        agent.client.put("/v1/operator/migrate", {"to": "switched"})
        page = open_window(agent)
        main = page.get_by_role("main")
        page.goto("cluster")
        expect(main).to_contain_text("Log engine: switched Epoch 2 Available")
        expect(page.get_by_role("region", name="Servers")).to_be_visible()
        expect(main).not_to_contain_text("Term")
        expect(main).to_contain_text("db.example has no standby; add one.")
        take_picture(page, "engine")

        (tmp_path / "down").touch()
        expect(main).to_contain_text("db.example refuses")
        page.goto("overview")
        expect(main).to_contain_text("The log engine switched is unavailable")
        expect(main).to_contain_text("Bring the engine back")
        expect(main).to_contain_text("db.example refuses")
        expect(main).not_to_contain_text("majority")
        expect(main).to_contain_text("The log engine switched is configured unsafely")
        take_picture(page, "engine-down")

        (tmp_path / "down").unlink()
        expect(main).to_contain_text("Log engine: switched Available")
        page.close()
    problems[:] = [each for each in problems if "status of 500" not in each]
