"""Invalid arguments and files cause one line on standard error, and never a traceback."""

from pathlib import Path

import pytest

from registry.testing.command_line import RunCommand


@pytest.mark.parametrize(
    ("words", "error"),
    [
        pytest.param(["members", "-http-addr=http://["], "invalid agent address", id="address"),
        pytest.param(["snapshot", "save", "."], "FILE needs a file's name", id="snapshot"),
        pytest.param(
            ["members", "-token=\udcff"], "the ACL token contains invalid characters", id="token"
        ),
        pytest.param(
            ["members", "-token-file=bytes"], "Error loading token file: bytes", id="token file"
        ),
        pytest.param(
            ["services", "register", "bytes"], "bytes:1: the file is not UTF-8", id="register"
        ),
        pytest.param(
            ["services", "deregister", "bytes"],
            "bytes:1: the file is not UTF-8 text",
            id="deregister",
        ),
        pytest.param(
            ["login", "-method=m", "-token-sink-file=s", "-bearer-token-file=bytes"],
            "bytes: the file is not UTF-8 text",
            id="login",
        ),
        *(
            pytest.param(["catalog", what, "x"], "Too many arguments (expected 0, got 1)", id=what)
            for what in ("datacenters", "nodes", "services")
        ),
    ],
)
def test_invalid_input_is_refused(
    cli: RunCommand, tmp_path: Path, words: list[str], error: str
) -> None:
    (tmp_path / "bytes").write_bytes(b"\xff")
    outcome = cli(*words)
    assert outcome.status == 1
    assert outcome.out == ""
    assert error in outcome.err
    assert outcome.err.count("\n") == 1
