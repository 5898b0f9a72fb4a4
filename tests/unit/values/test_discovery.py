"""Join strings that name a discovery provider."""

import pytest

from registry.values.text.discovery import parse_discovery, redact_join


@pytest.mark.parametrize(
    ("text", "arguments"),
    [
        ("  a=1   b=2 ", {"a": "1", "b": "2"}),
        ("a = 1\nb=2", {"a": "1", "b": "2"}),
        ('a="app=x, y" "b c"=d', {"a": "app=x, y", "b c": "d"}),
        (r'a="\"\\\t\x41\101\u00e4ö"', {"a": '"\\\tAAäö'}),
        (r"a=x+y%20\z", {"a": r"x+y%20\z"}),
        ("a='x y=' b=c=d", {"a": "x y=", "b": "c=d"}),
        ('a= b=2 c="" d=', {"b": "2"}),
    ],
)
def test_arguments(text: str, arguments: dict[str, str]) -> None:
    assert parse_discovery(f"provider=x {text}") == ("x", arguments)
    assert parse_discovery(f"{text} provider=x") == ("x", arguments)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("provider=x hunter2", "character 12"),
        ('provider=x a="hunter2', "character 12"),
        ('provider=x a="hunter2"b=1', "character 12"),
        (r'provider=x a="hunter2\q"', "character 12"),
        (r'provider=x a="hunter2\Uffffffff"', "character 12"),
        ("provider=x a=hunter2 a=1", "'a' is given twice"),
        ("provider= a=hunter2", "has no name"),
    ],
)
def test_errors_are_reported_without_values(text: str, reason: str) -> None:
    with pytest.raises(ValueError, match=reason) as caught:
        parse_discovery(text)
    assert "hunter2" not in f"{caught.value}{redact_join(text)}"


def test_only_arguments_known_to_be_harmless_are_shown() -> None:
    text = 'provider=x tag_key=k tag_value="a=\\"" secret_access_key={0} pw={0} authkey={0}'
    assert redact_join(text.format('"a \\" b"')) == text.format("hidden")
    assert redact_join("10.0.0.1:8301") == "10.0.0.1:8301"
