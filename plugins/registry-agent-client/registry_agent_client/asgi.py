"""A lifespan for Starlette and FastAPI applications. It imports neither library."""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, nullcontext
from typing import Unpack, overload

from .client import Registry
from .config import Config
from .last_good import OnDisk
from .services import Service, ServiceOptions
from .signals import is_under_server


class Lifespan[T]:
    """An ASGI lifespan that registers the service `name`, and keeps its configuration current.

    `into` is the type of the configuration; without it, no configuration is read. `client` creates
    the `Registry` at each startup. The other options are those of `Registry.service`.

    With `instance`, it registers nothing, and reads as that instance, which a file may define.
    """

    @overload
    def __init__(
        self,
        name: str,
        *,
        into: type[T],
        profile: str | Sequence[str] = ...,
        subtree: str = ...,
        instance: str = ...,
        on_disk: OnDisk = ...,
        client: Callable[[], Registry] = ...,
        **options: Unpack[ServiceOptions],
    ) -> None: ...

    @overload
    def __init__(
        self: Lifespan[None],
        name: str,
        *,
        client: Callable[[], Registry] = ...,
        **options: Unpack[ServiceOptions],
    ) -> None: ...

    def __init__(
        self,
        name: str,
        *,
        into: type[T] | None = None,
        profile: str | Sequence[str] = (),
        subtree: str = "",
        instance: str = "",
        on_disk: OnDisk = True,
        client: Callable[[], Registry] = Registry,
        **options: Unpack[ServiceOptions],
    ) -> None:
        if instance and (unused := sorted(options.keys() - {"app"})):
            raise ValueError(
                f"with instance=, nothing is registered: leave out {', '.join(unused)}"
            )
        self.service = Service(name, **options)
        self.service.id = instance or self.service.id
        self._registers = not instance
        self._into = into
        self._profile = profile
        self._subtree = subtree
        self._on_disk = on_disk
        self._client = client
        self._options = options
        self._registry: Registry | None = None
        self._config: Config[T] | None = None

    @property
    def registry(self) -> Registry:
        if self._registry is None:
            raise RuntimeError("the application is not running, or has another lifespan")
        return self._registry

    @property
    def config(self) -> Config[T]:
        if self._config is None:
            raise RuntimeError("the application is not running, or its Lifespan has no `into`")
        return self._config

    @asynccontextmanager
    async def __call__(self, app: object = None) -> AsyncIterator[None]:
        name = self.service.name
        options = self._options.copy()
        # A web server opens its port only after the lifespan has started, so keep the instance
        # critical until then. Do not wait under a test client, which never opens the port.
        options.setdefault("wait_for_port", bool(self.service.port) and is_under_server())
        try:
            async with self._client() as self._registry:
                # Load the configuration before registering. If that fails, no traffic arrives.
                if self._into is not None:
                    if self._registers:
                        self._registry._expect(self.service)
                    self._config = await self._registry.config(
                        self.service.app,
                        into=self._into,
                        profile=self._profile,
                        subtree=self._subtree,
                        instance=self.service.id,
                        on_disk=self._on_disk,
                    )
                async with (
                    self._registry.service(name, **options) if self._registers else nullcontext()
                ):
                    yield
        finally:
            self._registry = self._config = None
