"""The one way from the bytes of a user's file to its text."""

import codecs
from typing import Final, Literal

from registry.errors import InvalidText

#: The encoding that each byte order mark names. The mark of UTF-32 begins like that of UTF-16.
_MARKS: Final = {
    codecs.BOM_UTF8: "utf-8-sig",
    codecs.BOM_UTF32_LE: "utf-32",
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}
_ANY_MARK: Final = tuple(_MARKS)
_GIT_CRYPT: Final = b"\0GITCRYPT"
ENCRYPTED_BY_GIT_CRYPT: Final = "the file is encrypted; run `git-crypt unlock` first"


def file_text(
    data: bytes, encoding: str = "utf-8", errors: Literal["strict", "replace"] = "strict"
) -> str:
    """Decode a file as its byte order mark says, or else as `encoding`. The mark is dropped.

    Raises `InvalidText`, a `ValueError` whose message names the line and quotes nothing.
    """
    if data.startswith(_ANY_MARK):
        encoding = next(name for mark, name in _MARKS.items() if data.startswith(mark))
    try:
        return data.decode(encoding, errors)
    except UnicodeDecodeError as error:
        if data.startswith(_GIT_CRYPT):
            raise InvalidText(ENCRYPTED_BY_GIT_CRYPT, 1) from None
        line = error.object[: error.start].decode(error.encoding, "replace").count("\n") + 1
        name = encoding.removesuffix("-sig").upper()
        raise InvalidText(f"the file is not {name} text; save it as UTF-8", line) from None
