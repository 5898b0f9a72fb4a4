"""Explains a syntax error in JSON that a person wrote, in the same words on every Python."""

import json

from registry.values.text.hazards import invisible_hint

#: Our words for the parser's messages, by their beginnings.
_REASONS = {
    "Expecting value": 'write a value here, such as "text", 1, true, [...] or {...}',
    "Expecting property name": 'write a name in double quotes here, such as "port"',
    "Expecting ':'": "put a colon after the name",
    "Expecting ','": "a comma or a closing bracket is missing before this",
    "Extra data": "remove the text after the end of the value",
    "Unterminated string": "this string has no closing quote",
    "Invalid control character": r"close the string, or write a line break as \n and a tab as \t",
    "Invalid \\": r"write a backslash in a string as \\",
}


def explained(error: json.JSONDecodeError) -> json.JSONDecodeError:
    """Return an error whose `msg` says what to change, at the place where to change it."""
    text = error.doc
    before = text[: error.pos].rstrip()
    rest = text[error.pos :]
    if before and not rest:
        return json.JSONDecodeError("missing } or ] at the end", text, len(before))
    reason = _reason(error.msg, before, rest) + invisible_hint(rest[:1], 1)
    return json.JSONDecodeError(reason, text, error.pos)


def _reason(message: str, before: str, rest: str) -> str:
    if not before and not rest:
        return "the file is empty"
    if "trailing comma" in message:
        return "remove the comma after the last item"
    if rest.startswith(("//", "/*", "#")):
        return "JSON has no comments; remove the comment"
    if rest.startswith(("'", "\N{LEFT DOUBLE QUOTATION MARK}")):
        return 'write strings in straight double quotes, "..."'
    if before[-1:].isdigit() and rest[:1].isalpha():
        return 'put a value with a unit in quotes, such as "10s"'
    reasons = (reason for start, reason in _REASONS.items() if message.startswith(start))
    return next(reasons, "this is not JSON")
