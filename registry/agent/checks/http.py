"""HTTP checks: one request; 2xx is passing, 429 a warning, everything else critical.

A definition can expect other statuses in place of 2xx, and a text in the body.
"""

import logging
import re
from functools import cached_property

from registry.agent.checks.base import BoundRunner, builtin_type
from registry.agent.checks.header_redaction import hide_secrets, secrets_of
from registry.agent.outbound.http_client import (
    TOKEN,
    Request,
    RequestFailed,
    Response,
    make_request,
    send,
)
from registry.agent.outbound.output import SearchedTail
from registry.config import check_types
from registry.hooks import CheckResult, CheckStatus
from registry.redaction import redact_url
from registry.values.catalog import CRITICAL, PASSING, WARNING
from registry.values.text.quote import quote

logger = logging.getLogger("registry.agent")

USER_AGENT = "Consul Health Check"
ACCEPT = "text/plain, text/*, */*"

#: A longer reason phrase is left out, because searching it for secrets would block the event loop.
_PHRASE_LENGTH_MAX = 1024

_SCHEME = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*")


class HttpRunner(BoundRunner):
    """Sends one request, follows redirects, and keeps the end of the response.

    As in Consul, the status code decides, even if the body then fails or does not end in time.
    An expected text must have arrived by then.
    """

    #: The response of the latest run.
    _response: Response | None = None

    @property
    def _method(self) -> str:
        return self.definition.method or "GET"

    @cached_property
    def _redacted_url(self) -> str:
        return redact_url(self.definition.http)

    @cached_property
    def _request(self) -> Request | CheckResult:
        """Return the request that each run sends, or a critical result if it would be invalid."""
        definition = self.definition
        if not TOKEN.fullmatch(self._method):
            return CheckResult(CRITICAL, f"net/http: invalid method {quote(self._method)}")
        if reason := url_error(definition.http):
            return CheckResult(CRITICAL, f"parse {quote(self._redacted_url)}: {reason}")
        if (scheme := scheme_of(definition.http)) not in ("http", "https"):
            return self._failure(f"unsupported protocol scheme {quote(scheme)}")
        body = definition.body.encode()
        headers = [(name, each) for name, values in definition.header.items() for each in values]
        defaults = [("User-Agent", USER_AGENT), ("Accept", ACCEPT), ("Connection", "close")]
        try:
            return make_request(self._method, definition.http, headers, body, defaults=defaults)
        except RequestFailed as error:
            return self._failure(str(error))

    @cached_property
    def _secrets(self) -> list[str]:
        """Return the credentials in the headers, to be hidden if the target echoes the request."""
        assert isinstance(self._request, Request)
        return secrets_of(self._request.headers)

    async def run(self) -> CheckResult:
        if isinstance(self._request, CheckResult):
            return self._request
        definition = self.definition
        wanted = definition.expect_text.encode(errors="replace")
        response = self._response = Response(SearchedTail(self.context.output_bytes_max, wanted))
        expects_redirect = any(300 <= each < 400 for each in definition.expect_status)
        try:
            await send(
                self.context.dialer,
                self._request,
                response,
                verify=not definition.tls_skip_verify,
                server_name=definition.tls_server_name,
                follow=not (definition.disable_redirects or expects_redirect),
                is_check=True,
            )
        except RequestFailed as error:
            if not response.code:
                return self._failure(str(error))
            text = "Check error while reading body: check=%s error=%s"
            logger.debug(text, self.context.check_id, error)
        return self._result(response)

    def _result(self, response: Response) -> CheckResult:
        code = response.code
        phrase = response.phrase if len(response.phrase) <= _PHRASE_LENGTH_MAX else ""
        phrase = hide_secrets(phrase, self._secrets)
        text = hide_secrets(response.body.text(), self._secrets)
        if self._secrets and response.body.total > response.body.limit:
            text = text[len(self._secrets[0]) :]  # it may begin in the middle of a secret
        status, note = self._verdict(response)
        if status != PASSING and response.headers_withheld_from:
            server = hide_secrets(response.headers_withheld_from, self._secrets)
            note += (
                f" (redirected to {server} without the check's headers: "
                "if you trust that server, write its URL into the definition)"
            )
        output = f"HTTP {self._method} {self._redacted_url}: {code} {phrase}{note} Output: {text}"
        return CheckResult(status, output)

    def _verdict(self, response: Response) -> tuple[CheckStatus, str]:
        """The status of the check, and a note if the response is not as expected."""
        assert isinstance(response.body, SearchedTail)
        expected = self.definition.expect_status
        if response.code not in (expected or range(200, 300)):
            note = f" (expected {' or '.join(map(str, expected))})" if expected else ""
            return WARNING if response.code == 429 else CRITICAL, note
        if not response.body.is_found:
            return CRITICAL, f" (expected the text {quote(self.definition.expect_text)})"
        return PASSING, ""

    def timed_out(self, timeout_ns: int) -> CheckResult:
        if self._response is not None and self._response.code:
            return self._result(self._response)
        reason = "context deadline exceeded (Client.Timeout exceeded while awaiting headers)"
        return self._failure(reason)

    def _failure(self, reason: str) -> CheckResult:
        request = f"{self._method.capitalize()} {quote(self._redacted_url)}"
        return CheckResult(CRITICAL, f"{request}: {reason}")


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


CHECK_TYPE = builtin_type(check_types.HTTP, HttpRunner, type_name="http")
