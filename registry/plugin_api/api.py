"""`Api`, which joins all parts."""

from typing import Protocol

from registry.plugin_api.cluster import Certificates, Snapshots
from registry.plugin_api.keys import Keys, Sessions
from registry.plugin_api.permissions import Permissions
from registry.plugin_api.reads import Consistency
from registry.plugin_api.releases import Configurations, Releases
from registry.plugin_api.services import Catalog, Drains, Health, Leases, LocalServices
from registry.plugin_api.timeline import Timeline


class Api(Protocol):
    """The agent's API for one plugin, or for the client of one request."""

    @property
    def kv(self) -> Keys: ...
    @property
    def catalog(self) -> Catalog: ...
    @property
    def health(self) -> Health: ...
    @property
    def drains(self) -> Drains: ...
    @property
    def agent(self) -> LocalServices: ...
    @property
    def leases(self) -> Leases: ...
    @property
    def sessions(self) -> Sessions: ...
    @property
    def snapshots(self) -> Snapshots: ...
    @property
    def certificates(self) -> Certificates: ...
    @property
    def configurations(self) -> Configurations: ...
    @property
    def releases(self) -> Releases: ...
    @property
    def timeline(self) -> Timeline: ...
    def using(
        self,
        *,
        datacenter: str | None = None,
        consistency: Consistency | None = None,
        max_age_s: float | None = None,
        reason: str | None = None,
        token: str | None = None,
    ) -> Api:
        """Return a copy with other options. Change sinks and validators see the `reason` of writes.

        A stale or cached value that is older than `max_age_s` is read from the leader instead.
        Passing `consistency` clears a `max_age_s` that an earlier call has set.

        With `token`, the copy has no more permissions than that token.
        """
        ...

    async def permissions(self) -> Permissions:
        """Return the permissions that apply in the agent's datacenter, to filter your own data."""
        ...
