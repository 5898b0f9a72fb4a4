"""What an agent reports about a reload, its plugins and its watches."""

from typing import Any, Literal, NotRequired, TypedDict

ItemKind = Literal["service", "check", "watch", "key", "file", "plugin"]


ItemChange = Literal["added", "changed", "removed"]


ChangeOutcome = Literal["applied", "needs restart", "ignored"]


class ReloadItemObject(TypedDict):
    Kind: ItemKind
    Name: str
    Change: ItemChange
    Outcome: ChangeOutcome
    Detail: str


class ReloadObject(TypedDict):
    Items: list[ReloadItemObject]
    Warnings: list[str]
    PendingRestart: list[str]


class PluginTaskObject(TypedDict):
    """A supervised task. Its `State` is "running", or "restarting" in the pause after a failure."""

    Name: str
    State: str
    Failures: int
    LastError: str


class OverdueCallObject(TypedDict):
    """A call whose caller stopped waiting `Seconds` ago. `Place` is `FILE:LINE`, or empty."""

    Hook: str
    Seconds: float
    Place: str


class PluginObject(TypedDict):
    Name: str
    Version: str
    Source: str
    Hooks: list[str]
    Permissions: list[str]
    NeedsRestart: list[str]
    Errors: list[str]
    ErrorTimes: NotRequired[list[str]]
    LoadError: str
    ErrorCount: int
    CheckErrorCount: NotRequired[int]
    LastCheckError: NotRequired[str]
    Calls: int
    TimeMs: float
    Outstanding: int
    Overdue: NotRequired[list[OverdueCallObject]]
    LeftAlone: dict[str, float]
    Tasks: list[PluginTaskObject]
    Configured: bool
    Settings: dict[str, Any] | None
    Disabled: bool


class WatchObject(TypedDict):
    Watch: str
    Handler: str
    Runs: int
    LastRun: str | None
    Result: str
    Error: str
    ReadError: str
