"""The responses of `/v1/operator` about the log engine, and about stopping an agent."""

from typing import TypedDict


class MigrationObject(TypedDict):
    Engine: str
    Name: str
    Changed: bool
    FormerEngine: str
    FormerName: str
    ServersBehind: list[str]


class VerdictObject(TypedDict):
    OK: bool
    Reasons: list[str]
    Warnings: list[str]


class LogStatusObject(TypedDict):
    Engine: str
    Available: bool
    Name: str
    Epoch: int
    Problem: str
    Failures: int
    Serving: bool
    Host: str
    Warnings: list[str]
    Waiting: bool
