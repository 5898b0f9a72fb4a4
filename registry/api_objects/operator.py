"""The responses of `/v1/operator` about the log engine, stopping an agent, Raft and usage."""

from typing import TypedDict


class MigrationObject(TypedDict):
    Engine: str
    Name: str
    Changed: bool
    FormerEngine: str
    FormerName: str
    ServersBehind: list[str]


class FinishObject(TypedDict):
    """The outcome of finishing an upgrade. With `Finished`, the `Objections` were overruled."""

    Finished: bool
    FormerLevel: int
    Level: int
    Objections: list[str]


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


class RaftServerObject(TypedDict):
    ID: str
    Node: str
    Address: str
    Leader: bool
    ProtocolVersion: str
    Voter: bool


class RaftConfigurationObject(TypedDict):
    Servers: list[RaftServerObject]
    Index: int


class ServiceUsageObject(TypedDict):
    Nodes: int
    Services: int
    ServiceInstances: int
    ConnectServiceInstances: dict[str, int]
    BillableServiceInstances: int


class UsageObject(TypedDict):
    Usage: dict[str, ServiceUsageObject]
