"""URLs are shown without their credentials."""

import json

import pytest

from registry.redaction import redact_url, redact_urls


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("http://me:pw@a:80/b?c=d", "http://hidden@a:80/b?c=d"),
        ("HTTPS://token@[::1]/", "HTTPS://hidden@[::1]/"),
        ("redis://:p@w@a", "redis://hidden@a"),
        ("http://me:p/w?#@a/b", "http://hidden@a/b"),
        ("http://a/?page=2&token=t:1&apiKey=k", "http://a/?page=2&token=hidden&apiKey=hidden"),
        (
            "http://a/?X-Amz-Signature=s#access_token=t",
            "http://a/?X-Amz-Signature=hidden#access_token=hidden",
        ),
        ("http://a/?%74oken=t&pass=p", "http://a/?%74oken=hidden&pass=hidden"),
        ("http://a/?to=http://me:pw@b/?key=k", "http://a/?to=http://hidden@b/?key=hidden"),
        ("http://a/?to=http%3A%2F%2Fme%3Apw%40b&c=d", "http://a/?to=hidden&c=d"),
        ("http://a:80/@scope?to=me@b&passing=1&author=me&token=", None),
        ("http://[::1]:80/a@b", None),
        ("unix:///run/a@b.sock", None),
    ],
)
def test_a_url_alone_and_in_a_text(url: str, shown: str | None) -> None:
    assert redact_url(url) == (shown or url)
    text = 'GET {0}: 200, "{0}" me@b'
    assert redact_urls(text.format(url)) == text.format(shown or url)
    assert redact_urls(text.format(shown or url)) == text.format(shown or url)


@pytest.mark.parametrize(
    "url",
    [
        "me:s3@a/b",
        "//me:s3@a/",
        "http:///me:s3@a",
        "http:/me:s3@a",
        ' http://me:a "s3@a',
        "http://me:/s3@a",
        "/b?token=a s3",
    ],
)
def test_an_invalid_url(url: str) -> None:
    assert "s3" not in redact_url(url)


def test_the_text_after_a_thousand_parameters_is_hidden_unread() -> None:
    most = "http://h/" + "?a=1" * 1024
    assert redact_urls(most) == most
    assert redact_urls(most + "&b=2&token=s3cret") == most + "&b=hidden"


def test_the_text_after_a_thousand_urls_is_hidden_unread_if_it_may_have_users() -> None:
    most = "http://h " * 1024
    assert redact_urls(most * 2) == most * 2
    assert redact_urls(most + "http://me:pw@h a") == most + "http://hidden"


@pytest.mark.parametrize("secret", ["s3", "s\\3", "s3\\"])
def test_a_quoted_output_keeps_its_escapes(secret: str) -> None:
    for text in ('Get "http://a/?token={}": refused', "http://a/?token={}"):
        assert json.loads(redact_urls(json.dumps(text.format(secret)))) == text.format("hidden")
