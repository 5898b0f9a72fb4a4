"""Sign-in by OpenID Connect, with the certified provider of the npm package `oidc-provider`."""

import re
from collections.abc import Callable, Iterator
from urllib.parse import parse_qs, urlencode, urlsplit

import pytest
from playwright.sync_api import Page, Route, expect

from browser.access.users import client_of, press, sign_in
from browser.test_applications import pool_of, release
from registry.client import Client
from registry.testing.process import AgentProcess, wait_until
from support.access.oidc_provider import SECRET, running_provider
from support.platforms.client_packages import INSTALL_SECONDS

pytestmark = [pytest.mark.slow, pytest.mark.timeout(INSTALL_SECONDS + 300)]

PAGE = "services?filter=pay"


def callback_of(agent: AgentProcess) -> str:
    return f"http://{agent.http_address}/ui/oidc/callback"


@pytest.fixture(scope="module")
def issuer(agent: AgentProcess) -> Iterator[str]:
    """Members of the group `ada-team` may sign in, and read the catalog."""
    admin = client_of(agent)
    redirect = callback_of(agent)
    with running_provider(redirect) as issuer:
        config = {
            "OIDCDiscoveryURL": issuer,
            "OIDCClientID": "registry",
            "OIDCClientSecret": SECRET,
            "OIDCScopes": ["groups"],
            "AllowedRedirectURIs": [redirect],
            "ListClaimMappings": {"groups": "groups"},
        }
        method = {"Name": "sso", "DisplayName": "Example ID", "Type": "oidc", "Config": config}
        rule = {"Selector": '"ada-team" in list.groups', "BindType": "service", "BindName": "cart"}
        admin.put("/v1/acl/auth-method", json_body=method)
        admin.put("/v1/acl/binding-rule", json_body=rule | {"AuthMethod": "sso"})
        yield issuer
        admin.delete("/v1/acl/auth-method/sso")


@pytest.fixture
def page(page: Page, issuer: str, problems: list[str]) -> Iterator[Page]:
    """A window with the sign-in form. The provider's pages would load a font from the internet."""
    page.route("https://**", lambda route: route.abort())
    page.goto(PAGE)
    yield page
    problems[:] = [each for each in problems if issuer not in each]


def sign_in_at_provider(page: Page, name: str) -> None:
    press(page, "Sign in with Example ID")
    answer_provider(page, name)


def answer_provider(page: Page, name: str) -> None:
    page.locator("[name=login]").fill(name)
    page.locator("[name=password]").fill("any")
    press(page, "Sign-in")
    press(page, "Continue")


def logins(admin: Client) -> int:
    return len(admin.get("/v1/acl/tokens", {"authmethod": "sso"}).json())


def sign_out(page: Page, admin: Client) -> None:
    press(page, "Sign out")
    wait_until(lambda: page.evaluate("true") and not logins(admin), "the end of the token")


def test_a_login_returns_to_its_page_and_the_sign_out_deletes_its_token(
    page: Page, admin: Client, inspect: Callable[[Page, str], None]
) -> None:
    expect(page.get_by_role("button", name="Sign in with Example ID")).to_be_visible()
    inspect(page, "single-sign-on")
    sign_in_at_provider(page, "ada")
    expect(page.get_by_role("main")).to_contain_text("payments")
    expect(page).to_have_url(PAGE)
    assert page.evaluate("sessionStorage.length") == 0
    page.reload()
    expect(page.get_by_role("main")).to_contain_text("payments")
    assert logins(admin) == 1
    sign_out(page, admin)


def test_a_login_may_finish_before_the_page_has_started(page: Page, admin: Client) -> None:
    expect(page.get_by_role("button", name="Sign in with Example ID")).to_be_visible()
    # The first request after the return from the provider gets no answer.
    page.route("**/v1/internal/ui/start", lambda _route: None, times=1)
    sign_in_at_provider(page, "ada")
    expect(page.get_by_role("main")).to_contain_text("payments")
    sign_out(page, admin)


def test_refusals_are_shown(
    page: Page, agent: AgentProcess, issuer: str, problems: list[str]
) -> None:
    alert = page.get_by_role("alert")
    press(page, "Sign in with Example ID")
    page.get_by_role("link", name="Cancel").click()
    expect(alert).to_contain_text("access_denied: End-User aborted interaction")
    expect(page).to_have_url(PAGE)

    sign_in_at_provider(page, "bob")
    expect(alert).to_contain_text("Permission denied")

    # A hostile provider has sent the tab on to an honest one, which answers with its own name.
    def mix_up(route: Route) -> None:
        (state,) = parse_qs(urlsplit(route.request.url).query)["state"]
        answer = urlencode({"state": state, "code": "honest", "iss": "https://honest.example"})
        route.fulfill(status=303, headers={"Location": f"{callback_of(agent)}?{answer}"})

    page.route(f"{issuer}/auth?*", mix_up)
    press(page, "Sign in with Example ID")
    expect(alert).to_contain_text("the Issuer of the code is not the OIDCDiscoveryURL")

    page.goto("../oidc/callback?state=of-another&code=of-another")
    expect(alert).to_contain_text("That sign-in was not started in this tab")
    expect(page).to_have_url(re.compile("/ui/dc1/overview$"))
    # As in Consul, a refused login has the status 500, which browsers log.
    problems[:] = [each for each in problems if not each.endswith("/v1/acl/oidc/callback")]


def test_a_release_is_approved_after_single_sign_on(page, admin):
    rules = 'key_prefix "config/sso/" { policy = "read" } key "approvals/sso" { policy = "write" }'
    admin.put("/v1/acl/policy", json_body={"Name": "approver", "Rules": rules})
    rule = {"AuthMethod": "sso", "BindType": "policy", "BindName": "approver"}
    rule = admin.put("/v1/acl/binding-rule", json_body=rule).json()
    release(admin, "sso", "First release", 10)
    release(admin, "sso", "Ask for approval", 10, "rollout: {approval: true}")
    number = release(admin, "sso", "Raise the pool size", 20, "rollout: {approval: true}")
    assert pool_of(admin, "sso") == 10
    page.goto(f"applications/sso?release={number}")
    sign_in_at_provider(page, "ada")
    press(page.get_by_role("dialog"), "Approve")
    expect(page.get_by_role("dialog")).to_be_hidden()
    admin.delete(f"/v1/acl/binding-rule/{rule['ID']}")
    wait_until(lambda: pool_of(admin, "sso") == 20, "the approved value")
    expect(page.get_by_role("main")).to_contain_text("Approved by")
    sign_out(page, admin)


def test_a_draft_survives_single_sign_on(page, admin):
    token = admin.put("/v1/acl/token", json_body={"Policies": [{"Name": "global-management"}]})
    sign_in(page, token.json()["SecretID"])
    page.goto("services/cart")
    press(page, "Drain")
    page.get_by_label("Reason").fill("typed")
    admin.delete(f"/v1/acl/token/{token.json()['AccessorID']}")
    page.context.route("https://**", lambda route: route.abort())
    with page.context.expect_page() as opened:
        press(page, "Sign in with Example ID")
    answer_provider(opened.value, "ada")
    expect(page.get_by_role("button", name="Sign out")).to_be_visible()
    press(page, "Drain")
    expect(page.get_by_label("Reason")).to_have_value("typed")
    press(page, "Cancel")
    sign_out(page, admin)
