"""Tracks the Kubernetes objects of one kind: lists them, and then watches for changes.

Source: https://kubernetes.io/docs/reference/using-api/api-concepts/#efficient-detection-of-changes
"""

import asyncio
import random
import ssl
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress
from http import HTTPStatus
from typing import Any, cast, override

import httpx2
import msgspec
import yaml
from lightkube import ApiError, AsyncClient, ConfigError, KubeConfig
from lightkube.config.client_adapter import verify_cluster
from lightkube.config.models import NameValue, UserExec

from registry.hooks import PluginContext
from registry.plugin_api import Backoff, set_peer_rules

from .instances import Key
from .settings import Settings

SERVICE_ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount"
_EXEC_GROUP = "client.authentication.k8s.io"

#: A watch is renewed after this time, because a dead connection looks like one without changes.
WATCH_S = 30.0
#: Objects per page. The agent's other threads wait while a page is decoded.
PAGE_SIZE = 50
#: How many refused requests are retried quickly. A starting API server denies all requests until it
#: has read its RBAC rules.
_QUICK_RETRIES = 10
#: The pauses before a retry. A refusal lasts until a person acts, so its pauses grow longer.
_IN_OUTAGE = Backoff(0.1, 1.0)
_AFTER_REFUSAL = Backoff(0.1, 15.0)
_FAILURES = (httpx2.HTTPError, httpx2.InvalidURL, OSError, ConfigError, msgspec.DecodeError)


class Watcher:
    """Calls `apply` with each new version of an object, and with None when it is deleted.

    It never reports a deletion because of a failure. `listed` is called after each complete list.
    """

    def __init__(
        self,
        context: PluginContext[Settings],
        kind: type[Any],
        namespace: str,
        apply: Callable[[Key, Any], None],
        listed: Callable[[], None],
    ) -> None:
        self._context = context
        self._kind = kind
        self._namespace = namespace
        self._apply = apply
        self._listed = listed
        self._subject = (kind.__name__, namespace)
        self._versions: dict[Key, str] = {}
        self._error, self._failures = "", 0  # the last error, and how often in a row it came

    async def run(self) -> None:
        """Run until cancelled. Each attempt reads the credentials again."""
        while True:
            try:
                client = await asyncio.to_thread(connect, self._context.settings.kubeconfig)
                async with client:
                    version = await self._list(client)
                    self._context.tasks.report_attempt(None)
                    while True:
                        version = await self._watch(client, version)
            except _FAILURES as error:
                await asyncio.sleep(self._note_failure(error))

    async def _list(self, client: AsyncClient) -> str:
        """List all objects, and apply any changes. Returns the list's resource version."""
        listing = client.list(self._kind, namespace=self._namespace, chunk_size=PAGE_SIZE)
        vanished = set(self._versions)
        async for each in listing:
            vanished.discard(_key(each))
            self._update(each)
        for key in vanished:
            self._remove(key)
        self._listed()
        return listing.resourceVersion

    async def _watch(self, client: AsyncClient, version: str) -> str:
        """Apply the changes after `version` for some time. Returns the version to continue from."""
        watch = client.watch(self._kind, namespace=self._namespace, resource_version=version)
        events = cast("AsyncGenerator[tuple[str, Any]]", watch)  # declared without its `aclose`
        with suppress(TimeoutError):
            async with asyncio.timeout(WATCH_S), aclosing(events):
                async for event, each in events:
                    version = each.metadata.resourceVersion
                    if event == "DELETED":
                        self._remove(_key(each))
                    else:
                        self._update(each)
                    self._note_success()
        self._note_success()
        return version

    def _update(self, given: Any) -> None:
        key = _key(given)
        version = given.metadata.resourceVersion
        if self._versions.get(key) != version:
            self._versions[key] = version
            self._apply(key, given)

    def _remove(self, key: Key) -> None:
        self._versions.pop(key, None)
        self._apply(key, None)

    def _note_success(self) -> None:
        """Reset the failure count. Only a watch counts: listing may work while watching fails."""
        if self._error:
            self._context.logger.info(
                "resumed watching Kubernetes: kind=%s namespace=%s", *self._subject
            )
        self._error = ""
        self._failures = 0

    def _note_failure(self, error: Exception) -> float:
        """Report the error unless it repeats. Returns the pause before the next attempt."""
        status = _status(error)
        if status == HTTPStatus.GONE:  # the resource version is too old: list again
            return _IN_OUTAGE.pause_s(0, random.Random())
        self._context.metrics.count("api_errors")
        if (text := _describe(error, status)) != self._error:
            self._error = text
            self._failures = 0
            self._context.logger.warning(
                "cannot watch Kubernetes, so its instances stay as they are: "
                "kind=%s namespace=%s error=%s",
                *self._subject,
                text,
            )
        self._failures += 1
        if self._failures > 1:  # a single lost connection is normal
            problem = f"cannot watch Kubernetes: {status or type(error).__name__}"
            self._context.tasks.report_attempt(problem)
        is_refused = status is not None or isinstance(error, ConfigError)
        is_lasting = is_refused and self._failures > _QUICK_RETRIES
        backoff = _AFTER_REFUSAL if is_lasting else _IN_OUTAGE
        return backoff.pause_s(self._failures, random.Random())


def _key(given: Any) -> Key:
    return Key(given.metadata.namespace, given.metadata.name)


def _status(error: Exception) -> int | None:
    if isinstance(error, ApiError):
        return error.status.code
    return error.response.status_code if isinstance(error, httpx2.HTTPStatusError) else None


def _describe(error: Exception, status: int | None) -> str:
    if status == HTTPStatus.FORBIDDEN:
        return "status 403; allow the account to list and watch this kind"
    if status == HTTPStatus.UNAUTHORIZED:
        return "status 401; the API server does not accept the credentials"
    return f"status {status}" if status else str(error) or type(error).__name__


def connect(kubeconfig: str) -> AsyncClient:
    """Create a Kubernetes client. Blocks to read the credentials. Raises `ConfigError`."""
    if not kubeconfig:
        try:
            return _client(KubeConfig.from_service_account(SERVICE_ACCOUNT))
        except ConfigError, KeyError:
            raise ConfigError(
                "not running in a pod with a service account; set kubeconfig"
            ) from None
    try:
        return _client(KubeConfig.from_file(kubeconfig))
    except yaml.YAMLError, LookupError, TypeError, ValueError, AttributeError, AssertionError:
        # The error's own text may quote a line with a token.
        raise ConfigError(f"{kubeconfig} is not a kubeconfig with a cluster and a user") from None


def _client(config: KubeConfig) -> AsyncClient:
    current = config.get()
    if current is None or current.user is None:
        raise ValueError("the current context has no user")
    if current.user.exec:
        current.user.exec = _runnable(current.user.exec, current.abs_file)
    context = verify_cluster(current.cluster, current.user, current.abs_file)
    return AsyncClient(current, transport=_Transport(set_peer_rules(context)))


def _runnable(given: UserExec, resolve: Callable[[str], object]) -> UserExec:
    """Adapt a credential program to lightkube, which refuses `v1` and sets no variable for it.

    Both versions return the token in `status.token`.
    Source: https://kubernetes.io/docs/reference/access-authn-authz/authentication/#client-go-credential-plugins
    """
    info = {
        "apiVersion": given.apiVersion,
        "kind": "ExecCredential",
        "spec": {"interactive": False},
    }
    variable = NameValue("KUBERNETES_EXEC_INFO", msgspec.json.encode(info).decode())
    return msgspec.structs.replace(
        given,
        apiVersion=f"{_EXEC_GROUP}/v1beta1"
        if given.apiVersion == f"{_EXEC_GROUP}/v1"
        else given.apiVersion,
        command=str(resolve(given.command)) if "/" in given.command else given.command,
        env=[*(given.env or ()), variable],
    )


class _Transport(httpx2.AsyncBaseTransport):
    """Sends requests with a given TLS context, for which lightkube has no argument.

    It uses a whole client, because a plain transport would ignore `HTTPS_PROXY` and `NO_PROXY`.
    """

    def __init__(self, context: ssl.SSLContext) -> None:
        self._client = httpx2.AsyncClient(verify=context)

    @override
    async def handle_async_request(self, request: httpx2.Request) -> httpx2.Response:
        return await self._client.send(request, stream=True)

    @override
    async def aclose(self) -> None:
        await self._client.aclose()
