"""The answers of `/v1/agent/consul-files`."""

from __future__ import annotations

from typing import Any

import msgspec


class Loss(msgspec.Struct, frozen=True, rename="pascal"):
    """A finding, as the commands print it."""

    level: str
    topic: str
    text: str
    remedy: str


class ConsulFilesObject(msgspec.Struct, frozen=True, rename="pascal"):
    #: Whether Consul can start in the directory.
    written: bool
    #: The index and the peers in a server's snapshot.
    index: int
    servers: list[dict[str, Any]]


class ConsulFilesReport(ConsulFilesObject, frozen=True):
    #: Whether Consul may have taken writes since this server wrote the files.
    outdated: bool
    findings: list[Loss]
