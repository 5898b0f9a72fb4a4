"""Failures of `login -type=oidc`. tests/clients/test_oidc_provider.py has a whole login."""

import json
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from urllib.parse import urlsplit

import pytest

from registry.cli.acl import oidc
from registry.testing.command_line import RunCommand, Stub

LOGIN = ("login", "-type=oidc", "-method=sso", "-token-sink-file=sink")
ANY_PORT = "-oidc-callback-listen-addr=127.0.0.1:0"


@contextmanager
def browser_returns(stub: Stub, monkeypatch: pytest.MonkeyPatch, query: str) -> Iterator[None]:
    stub.answer("POST /v1/acl/oidc/auth-url", {"AuthURL": "https://provider.example/?state=s"})
    with ExitStack() as stack:

        def browser(url: str) -> None:
            back = urlsplit(json.loads(stub.requests[0].body)["RedirectURI"])
            connection = stack.enter_context(socket.create_connection((back.hostname, back.port)))
            connection.sendall(f"GET {back.path}?state=s&{query} HTTP/1.0\r\n\r\n".encode())

        monkeypatch.setattr(oidc, "_show", browser)
        yield


def test_a_refusal_of_the_provider_is_printed(
    cli: RunCommand, stub: Stub, monkeypatch: pytest.MonkeyPatch
) -> None:
    with browser_returns(stub, monkeypatch, "error=denied%1b"):
        done = cli(*LOGIN, ANY_PORT)
    assert done == (1, "", 'Error logging in: the provider has refused the login: "denied\\x1b"\n')


def test_the_issuer_of_the_redirect_goes_to_the_agent(
    cli: RunCommand, stub: Stub, monkeypatch: pytest.MonkeyPatch
) -> None:
    with browser_returns(stub, monkeypatch, "code=c&iss=https://other.example"):
        cli(*LOGIN, ANY_PORT)
    assert json.loads(stub.requests[-1].body)["Issuer"] == "https://other.example"


def test_an_unknown_method_is_named(cli: RunCommand, stub: Stub) -> None:
    stub.answers["POST /v1/acl/oidc/auth-url"] = 403, b"ACL not found"
    assert cli(*LOGIN, ANY_PORT).err == 'Error logging in: there is no auth method "sso"\n'


def test_only_a_web_address_is_opened(cli: RunCommand, stub: Stub) -> None:
    stub.answer("POST /v1/acl/oidc/auth-url", {"AuthURL": "file:///bin/sh?state=s"})
    assert "the agent returned an invalid URL" in cli(*LOGIN, ANY_PORT).err


def test_a_port_in_use_names_the_flag(cli: RunCommand, stub: Stub) -> None:
    done = cli(*LOGIN, f"-oidc-callback-listen-addr={stub.address}")
    assert done.err.endswith("in use; choose another -oidc-callback-listen-addr\n")
