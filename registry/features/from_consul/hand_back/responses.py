"""The answers of `/v1/agent/consul-files`."""

from typing import Any, Literal

import msgspec


class Finding(msgspec.Struct, frozen=True, rename="pascal"):
    """A problem with returning to Consul, in the form in which the commands print it."""

    level: Literal["note", "warning", "blocker"]
    topic: str
    text: str
    remedy: str


class ConsulFilesObject(msgspec.Struct, frozen=True, rename="pascal"):
    #: Whether Consul can start in the directory.
    written: bool
    #: On a server: the Raft index and the peers in the snapshot that was written for Consul.
    index: int
    servers: list[dict[str, Any]]


class ConsulFilesReport(ConsulFilesObject, frozen=True):
    #: Whether Consul may have taken writes since this server wrote the files.
    outdated: bool
    #: Only with `?check`: the version of the installed Consul, and what it would lose or refuse.
    version: str = ""
    findings: list[Finding] = []
