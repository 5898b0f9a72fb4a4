"""Passes the values of a configuration on as they were written: `19.90` stays `19.90`."""

import json
from typing import Any

import msgspec

from registry.cli.output import print_json
from registry.client import Response


def exact_json(response: Response) -> Any:
    """Like `Response.json`, but each fraction is kept as its text."""
    if response.json() is None:  # this also raises the usual error for another format
        return None
    return json.loads(response.body, parse_float=msgspec.Raw)


def value_text(value: Any) -> str:
    return msgspec.json.format(msgspec.json.encode(value), indent=0).decode()


def print_exact(value: Any) -> None:
    """Print the result of `exact_json` for -format=json."""
    print_json(msgspec.json.format(msgspec.json.encode(value), indent=4))
