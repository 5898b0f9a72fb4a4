"""`api.agent`: the services and TTL checks of this agent."""

import copy
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

import msgspec
from msgspec.structs import replace

from registry.agent.api.actor import Actor
from registry.agent.local.anti_entropy import catalog_service
from registry.agent.local.permissions import LocalPermissions
from registry.config.definition_bodies import transformed
from registry.config.definition_reader import read_service
from registry.config.definition_rules import STATUSES, service_warnings, validate_service
from registry.enums import is_one_of
from registry.errors import CommandRefused, ConfigError, Rejected
from registry.values.catalog import Service
from registry.values.definitions import ServiceDefinition


class AgentServices(msgspec.Struct, frozen=True):
    """Implements `registry.plugin_api.LocalServices`."""

    _actor: Actor

    async def services(self) -> Sequence[Service]:
        actor = self._actor
        actor.reaches("path", "/v1/agent/services")
        actor.require_some("service")

        async def find() -> list[Service]:
            return list(map(catalog_service, actor.agent.local.services.values()))

        permissions = await actor.permissions()
        found = await actor.run(find)
        # Copies, because the records share their dictionaries with the agent.
        return [
            copy.deepcopy(each)
            for each in found
            if permissions.allows("service", each.name, "read")
        ]

    async def service(self, service_id: str) -> Service | None:
        self._actor.reaches("path", f"/v1/agent/service/{service_id}")
        permissions = await self._permissions()

        async def find() -> Service | None:
            if (found := self._actor.agent.local.service(service_id)) is None:
                return None
            permissions.validate_service(service_id, "read")
            return copy.deepcopy(catalog_service(found))

        return await self._actor.run(find)

    async def register(self, definition: Mapping[str, Any]) -> None:
        actor = self._actor
        agent = self._actor.agent
        actor.reaches("path", "/v1/agent/service/register")
        body = copy.deepcopy(dict(definition))
        permissions = await self._permissions()

        def authorize(service: ServiceDefinition) -> None:
            if actor.is_server and any(c.alias_node or c.alias_service for c in service.checks):
                # An alias check must not get the server's own token: it could then read more than
                # the plugin has declared, and the token might be sent to the primary datacenter.
                raise Rejected("an alias check needs a token: register it with api.using(token=…)")
            permissions.validate_new_service(service)

        async def add() -> None:
            check_types = agent.plugins.check_types()
            service = read_service(body, source="http", check_types=check_types)
            validate_service(service)
            if transforms := agent.plugins.service_transforms():
                agent.local.validate_caller(service.checks, partial(authorize, service))
                service = await transformed(transforms, service, "http", check_types)
            checks = tuple(replace(check, token="") for check in service.checks)
            service = replace(service, token=self._sync_token(), checks=checks)
            await agent.local.add_service(
                service, replace_checks=True, is_stored=False, authorize=partial(authorize, service)
            )
            agent.warn_of_registration(service_warnings(service))
            await agent.sync.flush(*checks)

        try:
            await actor.run(add)
        except ConfigError as error:
            raise CommandRefused(f"invalid service definition: {error}", "bad-request") from error

    async def rerun_transforms(self, service_id: str) -> bool:
        actor = self._actor
        agent = self._actor.agent
        actor.reaches("path", "/v1/agent/service/register")
        permissions = await self._permissions()

        async def rerun() -> bool:
            if agent.local.service(service_id) is None:
                return False
            permissions.validate_service(service_id, "write")
            if is_from_file := await agent.reloads.rerun_transforms(service_id):
                await agent.sync.flush()
            return is_from_file

        return await actor.run(rerun)

    async def deregister(self, service_id: str) -> bool:
        actor = self._actor
        agent = self._actor.agent
        actor.reaches("path", f"/v1/agent/service/deregister/{service_id}")
        authorize = partial((await self._permissions()).validate_service, service_id, "write")

        async def remove() -> bool:
            if agent.local.service(service_id) is None:
                return False
            is_removed = await agent.local.remove_service(service_id, self._sync_token(), authorize)
            await agent.sync.flush()
            return is_removed

        return await actor.run(remove)

    async def update_ttl(self, check_id: str, status: str, output: str = "") -> None:
        actor = self._actor
        agent = self._actor.agent
        actor.reaches("path", f"/v1/agent/check/update/{check_id}")
        if not is_one_of(status, STATUSES):
            raise Rejected(f"Invalid check status: {status!r}")
        permissions = await self._permissions()

        async def update() -> None:
            permissions.validate_check_change(check_id)
            agent.local.runs.update_ttl(check_id, status, str(output))
            await agent.sync.flush(
                agent.local.checks[agent.local.check_ids.of(check_id)].definition
            )

        await actor.run(update)

    async def _permissions(self) -> LocalPermissions:
        # cached permissions must not authorize a write
        actor = replace(self._actor, is_cached=False)
        return LocalPermissions(actor.agent.local, await actor.permissions())

    def _sync_token(self) -> str:
        """Return the token with which the plugin's services are written to the catalog.

        With ACLs it is never "", because "" would select the agent's default token.
        """
        is_checked = self._actor.agent.config.acl.enabled
        return (self._actor.current_token() or "anonymous") if is_checked else ""
