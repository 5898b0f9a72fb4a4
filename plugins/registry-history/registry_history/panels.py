"""The panels in the web UI: the latest changes of all keys, and the versions of one key.

Any client can write keys, values and reasons, so all of them are escaped.
"""

from __future__ import annotations

from collections.abc import Iterable
from html import escape

from registry.hooks import PanelRequest, UiPanel

from .keeper import keeper
from .routes import time_text
from .store import Version

#: Maximum number of rows in a panel.
VERSIONS_MAX = 25
#: The latest versions that are searched for those that a token may read.
SEARCHED_MAX = 1000
#: Maximum length of a displayed value, key or reason.
CHARACTERS_MAX = 60

#: Keys, values and reasons break anywhere, so that none pushes a column out of the frame.
_STYLE = (
    "<style>td,td code{overflow-wrap:anywhere}td{min-width:6rem}"
    "td:nth-child(-n+2){white-space:nowrap;min-width:0}</style>"
)


def panels() -> list[UiPanel]:
    return [
        UiPanel(
            slug="latest",
            title="Latest changes of keys",
            render=latest,
            height_px=420,
            needs=("key", "{each}", "read"),
        ),
        UiPanel(
            slug="key",
            title="Versions",
            render=of_key,
            page="key",
            height_px=360,
            needs=("key", "{argument}", "read"),
        ),
    ]


async def latest(request: PanelRequest) -> str:
    store = keeper().store
    if store is None:
        return _none_here()
    permissions = request.permissions
    found = store.latest(VERSIONS_MAX if permissions.allows_all("key", "read") else SEARCHED_MAX)
    shown = [each for each in found if permissions.allows("key", each.key, "read")]
    return table(shown[:VERSIONS_MAX], with_key=True)


async def of_key(request: PanelRequest) -> str:
    store = keeper().store
    if store is None:
        return _none_here()
    key = request.subject.encode("utf-8", "surrogateescape")
    page = store.versions(key, limit=VERSIONS_MAX)
    older = "" if page.next_index is None else '<p class="faint">There are older versions.</p>'
    return table(page.versions, with_key=False) + older


def _none_here() -> str:
    return '<p class="faint">This agent keeps no history. Only servers do.</p>'


def table(versions: Iterable[Version], *, with_key: bool) -> str:
    """Return the versions as an HTML table, in the given order."""
    rows = "".join(_row(version, with_key=with_key) for version in versions)
    if not rows:
        return '<p class="faint">There are no versions.</p>'
    key = "<th>Key</th>" if with_key else ""
    return (
        f"{_STYLE}<table><thead><tr><th>Index</th><th>When (UTC)</th>{key}<th>Value</th><th>By</th>"
        f"</tr></thead><tbody>{rows}</tbody></table>"
    )


def _row(version: Version, *, with_key: bool) -> str:
    # Without milliseconds, on one line.
    when = time_text(version.time_ms)[:19].replace("T", " ") if version.time_ms else "unknown"
    key = f"<td><code>{_shown(version.key)}</code></td>" if with_key else ""
    if version.value is None:
        value = "<em>deleted</em>"
    elif version.secret:
        value = "<em>secret</em>"
    else:
        value = f"<code>{_shown(version.value)}</code>" if version.value else "<em>empty</em>"
    reason = f'<br><span class="faint">{_shown(version.reason.encode())}</span>'
    who = escape(version.identity or version.client) or "–"
    if version.accessor:
        who += f"<br>token <code>{escape(version.accessor[:8])}</code>"
    return (
        f"<tr><td>{version.index}</td><td>{when}</td>{key}"
        f"<td>{value}</td><td>{who}{reason if version.reason else ''}"
        "</td></tr>"
    )


def _shown(raw: bytes) -> str:
    """Return the start of a value as escaped HTML text."""
    # Cut first, since a value can have megabytes.
    text = raw[: 4 * (CHARACTERS_MAX + 1)].decode("utf-8", "replace")
    text = "".join(each if each.isprintable() else "·" for each in text)
    cut = len(text) > CHARACTERS_MAX
    return escape(text[: CHARACTERS_MAX - 1] + "…" if cut else text)
