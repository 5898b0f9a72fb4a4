"""Writes a user's text and file names so that they are safe in one line of a message."""

#: Error messages are cut to this length. They may quote a large request, and escaping takes a
#: microsecond per character.
_LINE_CHARACTERS_MAX = 8192


#: Python keeps each byte of a file name that is not UTF-8 as one of these surrogates.
_BYTE_ESCAPES = {0xDC00 + byte: f"\\x{byte:02x}" for byte in range(0x80, 0x100)}


def escape_bytes(text: str) -> str:
    r"""Return `text` with the bytes that are not UTF-8 written out, as in `caf\xe9.json`."""
    if text.isascii():
        return text
    return text.translate(_BYTE_ESCAPES).encode("utf-8", "backslashreplace").decode()


def one_line(text: str) -> str:
    """`text` with control characters escaped, so that user input cannot break the line."""
    if len(text) > _LINE_CHARACTERS_MAX:
        text = f"{text[:_LINE_CHARACTERS_MAX]}…"
    if text.isprintable():
        return text
    return "".join(
        char if char.isprintable() else char.encode("unicode_escape").decode() for char in text
    )
