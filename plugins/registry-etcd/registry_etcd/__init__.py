"""A log engine for the registry: the replicated log in etcd. Start at `log.py`."""

import os

from registry.hooks import ExternalLog, LogEngine, hookimpl

from .settings import Settings

__all__ = ["Settings", "open_log"]


def open_log(settings: Settings, name: str) -> ExternalLog:
    # gRPC would print each failed handshake to standard error, several times a second.
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")
    from .log import EtcdLog  # only servers that use the engine load gRPC

    return EtcdLog(settings, name)


@hookimpl
def registry_settings() -> type[Settings]:
    return Settings


@hookimpl
def registry_log_engines() -> list[LogEngine]:
    return [LogEngine(name="etcd", open=open_log)]
