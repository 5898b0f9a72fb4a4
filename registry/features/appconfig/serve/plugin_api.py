"""`api.configurations`: the reads of the config server for plugins."""

import re
from collections.abc import Sequence
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.agent.api.actor import Actor
from registry.agent.api.arguments import strings
from registry.appconfig.documents.sources import MEDIA, Style
from registry.appconfig.output.document import (
    SPRING,
    SPRING_SOURCES,
    VARIABLES,
    as_document,
)
from registry.appconfig.output.requests import NAMES_BYTES_MAX
from registry.characters import is_printable
from registry.enums import Resource
from registry.errors import InvalidInput, NotFound, PermissionDenied, ServerTooOld
from registry.features.appconfig.serve.agent_reads import (
    WARNING_HEADER,
    Form,
    Reading,
    read_configuration,
)
from registry.features.appconfig.serve.report_command import (
    DIGEST_CHARACTERS_MAX,
    CheckReports,
    Notice,
    Outcome,
)
from registry.features.appconfig.serve.report_outbox import Outbox, known_node
from registry.features.appconfig.serve.sources_query import Selection
from registry.features.appconfig.serve.status import (
    ListReportedApplications,
    ReleaseStatus,
    Status,
)
from registry.features.appconfig.tables.permissions import ROOT, folder_of, may_read_folder
from registry.http.api import ApiRequest
from registry.http.requests.query_string import NO_PARAMETERS
from registry.plugin_api import Configuration, InstanceReport, Read, Result
from registry.runtime.single_flight import SingleFlight
from registry.state.base import ReadOptions, WriteOrigin

_FORMATS: Final = (*MEDIA, VARIABLES, SPRING, SPRING_SOURCES)
_DIGEST: Final = re.compile(f"[0-9a-f]{{0,{DIGEST_CHARACTERS_MAX}}}")
_ERRORS: Final = {403: PermissionDenied, 404: NotFound, 422: InvalidInput}


class _Waits(SingleFlight):
    """The blocking reads that the plugins of one agent share."""


class AgentConfigurations(msgspec.Struct, frozen=True):
    """Implements `registry.plugin_api.Configurations`."""

    _actor: Actor

    def get(
        self,
        app: str,
        profiles: Sequence[str] = (),
        *,
        instance: str = "",
        node: str = "",
        format: str = "json",
        file: str = "",
        masked: bool = False,
    ) -> Read[Configuration]:
        selection = Selection.parse(app, strings("profiles", profiles), instance, node)
        if format not in _FORMATS:
            raise InvalidInput(f"unknown format: {format}; known formats: {', '.join(_FORMATS)}")
        if len(file) > NAMES_BYTES_MAX or not is_printable(file):
            raise InvalidInput(f"invalid file name: use up to {NAMES_BYTES_MAX} printable letters")
        form = Form(as_document, Style(format), masked, file)
        return Read(partial(self._fetch, selection, form))

    async def report(
        self,
        app: str,
        profiles: Sequence[str],
        *,
        instance: str,
        release: int,
        digest: str,
        follows_meta: str = "",
    ) -> None:
        actor = self._actor
        selection = Selection.parse(app, strings("profiles", profiles), instance)
        self._require("key", app)
        if not actor.declared().allows_all("service", "write"):
            raise _undeclared("service:write on all services")
        if not (type(release) is int and 0 <= release < 1 << 53 and _DIGEST.fullmatch(digest)):
            raise InvalidInput("invalid argument: give the release and the digest of a read")
        if not (follows_meta.isascii() and len(follows_meta) <= NAMES_BYTES_MAX):
            raise InvalidInput("invalid argument: follows_meta must be a key of service metadata")

        async def keep() -> None:
            request = _request(actor, actor.options_for(0, 0))
            actor.agent.part(Outbox).fetched(request, selection, release, digest, 1, follows_meta)

        if instance and actor.options.datacenter == actor.agent.config.datacenter:
            await actor.run(keep)

    async def has_instance(self, app: str, instance: str) -> bool:
        actor = self._actor
        selection = Selection.parse(app, (), instance)
        self._require("key", app)
        if not actor.declared().allows_all("service", "write"):
            raise _undeclared("service:write on all services")
        node = known_node(actor.agent, selection)
        query = CheckReports(
            app=app, node=actor.agent.node_name, notices=(Notice(instance, node=node),)
        )
        try:
            ((outcome, _),) = (await actor.fetch(replace(query, only_named=True))).value
        except ServerTooOld:  # such a server looks only into the named services
            ((outcome, _),) = (await actor.fetch(query)).value
        return outcome not in (Outcome.WAITING, Outcome.DENIED)

    def reported_applications(self) -> Read[Sequence[str]]:
        actor = self._actor

        def declared(apps: list[str]) -> Sequence[str]:
            return [app for app in apps if may_read_folder(actor.declared(), app)]

        validate = partial(actor.require_some, "key", ROOT.decode())
        return actor.read(ListReportedApplications(), validate, declared)

    def reports(self, app: str) -> Read[Sequence[InstanceReport]]:
        actor = self._actor
        app = Selection.parse(app, ()).app

        def validate() -> None:
            actor.reaches("prefix", folder_of(app).decode())
            actor.reaches("service", app)
            self._require("key", app)

        query = ReleaseStatus(app=app)
        return actor.read(query, validate, lambda status: _reports(actor.declared(), status))

    async def _fetch(
        self, selection: Selection, form: Form, index: int, wait_s: float
    ) -> Result[Configuration]:
        actor = self._actor
        app = selection.app
        for prefix in [*selection.prefixes, *([folder_of(app)] if form.file else ())]:
            actor.reaches("prefix", prefix.decode())
        self._require("key", app)

        async def read() -> Reading:
            request = _request(actor, actor.options_for(index, wait_s))
            return await read_configuration(request, selection, form, reports=False)

        reading = await actor.run(read, blocks=bool(index))
        made = reading.rendering
        result = reading.result
        self._require("key", app)  # a reload may have changed the plugin's permissions meanwhile
        if made.status != 200:
            raise _ERRORS[made.status](made.body.decode())
        if made.has_secrets:
            self._require("secret", app)
        found = public_configuration(reading)
        return Result(found, result.index or 1, result.known_leader, result.last_contact_ms)

    def _require(self, resource: Resource, app: str) -> None:
        if self._actor.declared().hides_some(resource, folder := folder_of(app)):
            raise _undeclared(f"{resource}:read on all of {folder.decode()}")


def public_configuration(reading: Reading) -> Configuration:
    served = reading.result.value
    made = reading.rendering
    return Configuration(
        body=made.body,
        release=served.release,
        repository=served.repository,
        files_release=served.files_release or served.release,
        digest=made.digest,
        has_secrets=made.has_secrets,
        warning=dict(reading.warning_headers).get(WARNING_HEADER, ""),
    )


def _undeclared(right: str) -> PermissionDenied:
    text = f"Permission denied: the plugin does not declare {right} in registry_permissions"
    return PermissionDenied(text)


async def no_body(limit: int | None) -> bytes:
    return b""


def _request(actor: Actor, options: ReadOptions) -> ApiRequest:
    origin = actor.origin or WriteOrigin()
    return ApiRequest(
        *(actor.target(), "GET", "", "", NO_PARAMETERS),
        headers={},
        read_body=no_body,
        client=(origin.client or origin.identity, 0),
        options=options,
        is_cached=actor.is_cached,
        shared=actor.agent.part(_Waits),
    )


def _reports(declared: Permissions, status: Status) -> Sequence[InstanceReport]:
    return [
        InstanceReport(
            node=each.node,
            instance=each.instance,
            service=each.service,
            health=health,
            profiles=each.profiles,
            release=each.release,
            digest=each.digest,
            served_release=served,
            is_canary=served != status.release,
        )
        for each, health, served in zip(status.reports, status.health, status.served, strict=True)
        if each.state
        and declared.allows("service", each.service, "read")
        and declared.allows("node", each.node, "read")
    ]
