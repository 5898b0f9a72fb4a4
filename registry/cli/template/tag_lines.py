"""Removes the lines of a template that have only tags, and leaves all other lines as written.

Jinja's `trim_blocks` and `lstrip_blocks` also apply to lines with text. They would join the line
`server a{% if spare %} backup{% endif %}` with the next, and take a line of YAML out of its block.
"""

import re
from typing import Final, override

from jinja2.ext import Extension

_TAG_STARTS: Final = ("block_begin", "comment_begin", "raw_begin", "raw_end")
_TAG_ENDS: Final = ("block_end", "comment_end", "raw_begin", "raw_end")
#: A tag with one of these signs inside a delimiter controls its whitespace itself.
_CONTROLS: Final = {"-", "+"}
#: In an outline, each character of a tag is `t`, and each other non-whitespace character is `x`.
_TAG_LINE: Final = re.compile(r"^[ \t]*t[t \t]*$\n?", re.MULTILINE)


class TagLines(Extension):
    """Hides the newline of a line with only tags, so that errors keep their line numbers."""

    @override
    def preprocess(self, source: str, name: str | None, filename: str | None = None) -> str:
        source = re.sub(r"\r\n?", "\n", source)
        outline = self._outline(source, name, filename)
        parts: list[str] = []
        position = 0
        for line in _TAG_LINE.finditer(outline):
            tags = "".join(source[at] for at in range(*line.span()) if outline[at] == "t")
            parts += source[position : line.start()], _with_hidden_newline(tags)
            position = line.end()
        return "".join(parts) + source[position:]

    def _outline(self, source: str, name: str | None, filename: str | None) -> str:
        outline = list(re.sub(r"\S", "x", source))
        start = end = 0
        for _, kind, text in self.environment.lex(source, name, filename):
            end = source.index(text, end) + len(text)  # the lexer omits what `{%-` strips
            if kind in _TAG_STARTS:
                start = end - len(text)
            if kind in _TAG_ENDS:
                tag = source[start:end].rstrip()
                is_plain = _CONTROLS.isdisjoint((tag[2], tag[-3]))
                outline[start : start + len(tag)] = ("t" if is_plain else "x") * len(tag)
        return "".join(outline)


def _with_hidden_newline(tags: str) -> str:
    if tags.removesuffix("%}").rstrip().endswith("raw"):  # a comment after it would be printed
        return tags.removesuffix("%}") + "\n%}"
    return tags + "{#\n#}"
