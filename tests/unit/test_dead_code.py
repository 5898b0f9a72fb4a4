"""Each function and class of the package is named a second time, in the package or a plugin."""

import re
from collections import Counter

from support.plugins.packages import REPOSITORY

#: Methods that Python, uvicorn or Starlette call, and what only other people's code uses.
CALLED_FROM_OUTSIDE = {
    *("datagram_received", "error_received", "eof_received"),
    *("_start_asgi_task", "on_response_complete", "check_config", "makeRecord", "create_module"),
    *("kv_put", "kv_delete", "kv_list"),
}


def unused(defining: str, others: str = "") -> set[str]:
    """A definition with a decorator, such as a handler, is used by its decorator."""
    counts = Counter(re.findall(r"\w+", defining + others))
    names = re.findall(r"\n\n *(?:async def|def|class) (?!__)(\w+)", defining)
    return {name for name in names if counts[name] == 1}


def test_no_definition_is_unused() -> None:
    helpers = {*REPOSITORY.glob("registry/testing/**/*.py")}
    own = {*REPOSITORY.glob("registry/**/*.py")} - helpers
    others = {*REPOSITORY.glob("plugins/*/registry_*/**/*.py")} | helpers
    texts = ("".join(path.read_text("utf-8") for path in each) for each in (own, others))
    assert unused(*texts) - CALLED_FROM_OUTSIDE == set()


def test_an_unused_definition_is_found() -> None:
    assert unused("\n\nclass Used:\n\n    def dead(self): ...\n\nUsed()\n") == {"dead"}
