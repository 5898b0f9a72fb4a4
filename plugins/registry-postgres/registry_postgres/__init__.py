"""Keeps the replicated log of the registry in PostgreSQL. Start at `log.py`."""

from registry.hooks import ExternalLog, LogEngine, hookimpl

from .settings import Settings


def open_log(settings: Settings, name: str) -> ExternalLog:
    try:
        from .log import PostgresLog  # imported here: only servers on this engine load asyncpg
    except ModuleNotFoundError as missing:
        raise ValueError(
            f"the plugin needs the package {missing.name}; add it to a new build of the registry "
            "(see `registry docs install`)"
        ) from missing
    return PostgresLog(settings, name)


@hookimpl
def registry_settings() -> type[Settings]:
    return Settings


@hookimpl
def registry_log_engines() -> list[LogEngine]:
    return [LogEngine(name="postgres", open=open_log)]
