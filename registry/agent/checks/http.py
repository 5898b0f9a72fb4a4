"""HTTP checks: one request; 2xx is passing, 429 a warning, everything else critical."""

from __future__ import annotations

import re

from registry.agent.checks.base import BoundRunner
from registry.agent.http_clients import reason_of, send
from registry.agent.output import OutputTail
from registry.config import check_types
from registry.hooks import CheckResult
from registry.redaction import MASK, redact_url, sounds_secret
from registry.values.catalog import CRITICAL, PASSING, WARNING
from registry.values.quote import quote

USER_AGENT = "Consul Health Check"
ACCEPT = "text/plain, text/*, */*"

#: The body determines these headers, so those of a definition are ignored.
_FRAMING = frozenset({"content-length", "transfer-encoding"})

_SCHEME = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*")
_METHOD = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")


class HttpRunner(BoundRunner):
    """Sends one request, follows redirects, and keeps the end of the response."""

    @property
    def _method(self) -> str:
        return self.definition.method or "GET"

    @property
    def _redacted_url(self) -> str:
        return redact_url(self.definition.http)

    async def run(self) -> CheckResult:
        client = await self.context.http.get(verify=not self.definition.tls_skip_verify)
        import httpx  # after `get`, which loads it in a thread

        tail = OutputTail(self.context.output_bytes_max)
        if not _METHOD.fullmatch(self._method):
            return CheckResult(CRITICAL, f"net/http: invalid method {quote(self._method)}")
        if reason := url_error(self.definition.http):
            return CheckResult(CRITICAL, f"parse {quote(self._redacted_url)}: {reason}")
        if (scheme := scheme_of(self.definition.http)) not in ("http", "https"):
            reason = f"unsupported protocol scheme {quote(scheme)}"
            return CheckResult(CRITICAL, self._error_text(reason))
        try:
            request = httpx.Request(
                self._method,
                self.definition.http,
                headers=self._headers(),
                content=self.definition.body.encode() or None,
                extensions=self._extensions(),
            )
            request.method = self._method  # httpx converts the method to upper case
            follow = not self.definition.disable_redirects
            response = await send(client, request, tail, follow=follow)
        except (httpx.HTTPError, httpx.InvalidURL, OSError, ValueError) as error:
            return CheckResult(CRITICAL, self._error_text(reason_of(error)))
        text = tail.text()
        for name, value in request.headers.multi_items():  # some targets repeat the request
            if value and sounds_secret(name):
                text = text.replace(value.partition(" ")[2] or value, MASK)
        status = f"{response.status_code} {response.reason_phrase}"
        return CheckResult(
            state_of(response.status_code),
            f"HTTP {self._method} {self._redacted_url}: {status} Output: {text}",
        )

    def timed_out(self, timeout_ns: int) -> CheckResult:
        reason = "context deadline exceeded (Client.Timeout exceeded while awaiting headers)"
        return CheckResult(CRITICAL, self._error_text(reason))

    def _extensions(self) -> dict[str, str]:
        """Return the server name for TLS, if it differs from the host in the URL."""
        name = self.definition.tls_server_name
        return {"sni_hostname": name} if name else {}

    def _headers(self) -> list[tuple[str, str]]:
        given = [
            (name, value)
            for name, values in self.definition.header.items()
            for value in values
            if name.lower() not in _FRAMING
        ]
        names = {name.lower() for name, _ in given}
        defaults = (("User-Agent", USER_AGENT), ("Accept", ACCEPT))
        return given + [(name, value) for name, value in defaults if name.lower() not in names]

    def _error_text(self, reason: str) -> str:
        return f"{self._method.capitalize()} {quote(self._redacted_url)}: {reason}"


def scheme_of(url: str) -> str:
    """Return the scheme of a URL in lower case, or "" if it has none."""
    scheme, colon, _ = url.partition(":")
    return scheme.lower() if colon and _SCHEME.fullmatch(scheme) else ""


def url_error(url: str) -> str | None:
    """Return why `url` is invalid, or None. Checks only the part up to the host."""
    if any(ord(char) < ord(" ") or char == "\x7f" for char in url):
        return "net/url: invalid control character in URL"
    if url.startswith(":"):
        return "missing protocol scheme"
    if not scheme_of(url) and ":" in url.partition("/")[0]:
        return "first path segment in URL cannot contain colon"
    return None


def state_of(status_code: int) -> str:
    if 200 <= status_code <= 299:
        return PASSING
    return WARNING if status_code == 429 else CRITICAL


CHECK_TYPE = check_types.HTTP.run_by(HttpRunner, type_name="http")
