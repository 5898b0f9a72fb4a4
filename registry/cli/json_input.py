"""Reads JSON that a user gives to a command, and explains a mistake in it."""

import json
import os
from typing import Any

from registry.errors import CommandError
from registry.values.text.json_syntax import explained


def parse_json(text: str, prefix: str) -> Any:
    """Return the parsed text. Raises `CommandError` with one line that begins with `prefix`."""
    try:
        return json.loads(text)
    except json.JSONDecodeError as raised:
        error = explained(raised)
        what = "invalid character" if text[error.pos :].strip() else "invalid JSON"
        reason = f"{what} at line {error.lineno}, column {error.colno}: {error.msg}"
        if os.path.isfile(text):
            reason = f"{text} is a file's name, not JSON; to read the file, write @{text}"
    except RecursionError:
        reason = "invalid JSON: nested too deeply"
    except ValueError:
        reason = "invalid JSON: a number has too many digits"
    raise CommandError(f"{prefix} {reason}")
