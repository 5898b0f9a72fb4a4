"""Names that change their meaning when they are pasted into a path, a URL or a command."""

HOSTILE_NAMES = (
    "https://shop.test/health",
    "../../kv/victim",
    "a/../victim",
    "a/./b",
    "a/..",
    "..",
    ".",
    "/victim",
    "a//b",
    "end/",
    "%2e%2e/%2F 100%",
    "victim?recurse",
    "victim#x",
    "victim;x+y&z",
    "ä 漢\u00a0\u200d",
    "it's $(x) `y`",
    "line\nbreak\x1b[2J",
)
