"""Reports show settings with their configuration names and without secrets."""

import datetime
import enum
from pathlib import Path
from typing import Annotated, Any

import msgspec
import pytest

from registry.hooks import Secret, hookimpl
from registry.plugins import Plugins
from registry.plugins.redacted_settings import redacted_settings, redacted_unread


class Colour(enum.Enum):
    RED = "red"


class Target(msgspec.Struct, frozen=True):
    url: str
    code: Annotated[str, Secret]


class Settings(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    url: str = "https://me:pw@example.com/x?api_key=k&page=2"
    pin: Annotated[str, msgspec.Meta(min_length=1), Secret] = "1234"
    code: Annotated[int, Secret] = 7
    spare: Annotated[str, Secret] | None = None
    codes: list[Annotated[str, Secret]] = []
    pairs: tuple[str, Annotated[str, Secret]] = ("a", "b")
    targets: tuple[Target, ...] = (Target("http://a", "x"),)
    api_token: str = "t"
    password: str = ""
    token_ttl_s: float = 1.5
    key_prefix: str = "app/"
    colour: Colour = Colour.RED
    since: datetime.date = datetime.date(2026, 3, 1)
    headers: dict[str, str] = msgspec.field(
        default_factory=lambda: {"Authorization": "Bearer x", "X-Api-Key": "k", "Accept": "*/*"}
    )


def shown_field(name: str, value: object) -> Any:
    kind = msgspec.defstruct("One", ["field"], rename={"field": name})
    return redacted_settings(kind(value))[name]


def test_settings_are_shown_without_secrets() -> None:
    assert redacted_settings(Settings()) == {
        "url": "https://hidden@example.com/x?api_key=hidden&page=2",
        "pin": "hidden",
        "code": "hidden",
        "spare": None,
        "codes": "hidden",
        "pairs": "hidden",
        "targets": [{"url": "http://a", "code": "hidden"}],
        "apiToken": "hidden",
        "password": "",
        "tokenTtlS": 1.5,
        "keyPrefix": "app/",
        "colour": "red",
        "since": "2026-03-01",
        "headers": {"Authorization": "hidden", "X-Api-Key": "hidden", "Accept": "hidden"},
    }


@pytest.mark.parametrize(
    "name",
    ["secret", "client_secret", "clientSecret", "tokens", "db-password", "credentials", "Cookie"],
)
def test_values_with_secret_names_are_hidden(name: str) -> None:
    assert shown_field(name, "x") == "hidden"


@pytest.mark.parametrize("name", ["secretary", "token_count", "monkey", "keys", "compass"])
def test_values_with_other_names_are_shown(name: str) -> None:
    assert shown_field(name, 5) == 5


def test_settings_that_no_plugin_has_read_show_only_their_names() -> None:
    given = {"targets": [{"url": "https://chat/s3", "pin": 1234}], "on": True, "spare": ""}
    assert redacted_unread(given) == given | {"targets": [{"url": "hidden", "pin": "hidden"}]}


def test_values_that_json_cannot_represent() -> None:
    loop: list[Any] = []
    loop.append(loop)
    assert shown_field("a", object()) == "a value of type object"
    assert "…" in str(redacted_unread(loop))


class Needy(msgspec.Struct, frozen=True):
    secret: str
    path: Path | None = None
    count: int = 3


class Plugin:
    @hookimpl
    def registry_settings(self) -> type[Needy]:
        return Needy


def test_reports_contain_the_current_settings() -> None:
    plugins = Plugins()
    plugins.add("mine", Plugin())

    def reported() -> tuple[bool, Any]:
        (report,) = plugins.report()
        return report["Configured"], report["Settings"]

    assert reported() == (True, None)  # the configuration is not read yet
    plugins.configure(plugins.validated_settings({}))
    assert reported() == (False, None)
    plugins.configure({"mine": Needy("x")})
    assert reported() == (True, {"secret": "hidden", "path": None, "count": 3})


def test_a_path_is_shown_as_text() -> None:
    assert shown_field("a", [Path("/run/a")]) == ["/run/a"]
