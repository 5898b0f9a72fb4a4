"""The pages of the manual in `registry/docs`, for `registry docs` and for the site.

The file of a reference page has an introduction and a short form of the reference. When the page is
read here, the whole reference is generated from the code, and replaces the short form.
"""

import re
from importlib import import_module
from pathlib import Path

import registry

DIRECTORY = Path(registry.__file__).resolve().parent / "docs"

#: Reference page -> the module whose `page()` generates it. These modules are slow to import, so
#: they are imported on demand.
REFERENCES = {
    "commands.md": "registry.cli.reference",
    "hooks.md": "registry.app.reference.hooks",
    "http-api.md": "registry.app.reference.http_api",
    "limits.md": "registry.app.reference.limits",
    "metrics.md": "registry.app.reference.metrics",
    "settings.md": "registry.app.reference.settings",
}

#: Matches the line between the introduction of a reference page and its short form.
DIVIDER = re.compile(r"^\*Generated from .*\*$", re.MULTILINE)
#: Matches HTML comments, which are notes for the tests. A terminal would show them.
_COMMENT = re.compile(r"^ *<!--.*-->\n", re.MULTILINE)


def text_of(page: Path) -> str:
    """Return the Markdown of a page, including the generated part of a reference page."""
    text = _COMMENT.sub("", page.read_text(encoding="utf-8"))
    if page.parent != DIRECTORY or page.name not in REFERENCES:
        return text
    introduction, _ = DIVIDER.split(text)
    return f"{introduction}{generated_part(page.name)}\n"


def generated_part(name: str) -> str:
    """Return the whole reference for a page, such as "settings.md", without its introduction."""
    return str(import_module(REFERENCES[name]).page())
