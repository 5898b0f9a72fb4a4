"""The settings in `plugins.settings.notify`."""

import logging
from typing import TYPE_CHECKING, Annotated

import msgspec

from registry.hooks import Secret

if TYPE_CHECKING:
    from apprise import Apprise

Seconds = Annotated[float, msgspec.Meta(gt=0, le=86_400)]


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The plugin's settings. Without `url`, the plugin does nothing."""

    url: Annotated[str, Secret]  # the URL of a chat contains its key
    #: With a secret, signed JSON is posted to `url`. Without it, `url` is an Apprise URL.
    secret: Annotated[str, Secret, msgspec.Meta(min_length=16)] = ""
    #: How long a service is down before the alarm, and up before the recovery.
    wait_s: Seconds = 30.0
    #: The wait before the alarm while a new instance has not passed its checks yet.
    start_s: Seconds = 300.0
    #: Whether each new release is a message too, with its author.
    changes: bool = False

    def __post_init__(self) -> None:
        if self.secret:
            if not _is_http_url(self.url):
                raise ValueError("with a secret, url must be http://… or https://…")
        elif len(apprise_for(self.url)) != 1:
            raise ValueError(
                "url must be one URL that Apprise knows, such as slack://…; "
                "for signed JSON, set a secret too"
            )


def _is_http_url(text: str) -> bool:
    import httpx  # imported here: only agents with settings need it

    try:
        url = httpx.URL(text)
    except httpx.InvalidURL:
        return False
    return url.scheme in ("http", "https") and bool(url.host) and 0 <= (url.port or 0) < 65_536


def apprise_for(url: str) -> Apprise:
    """Return a sender for the URL. It is empty if Apprise does not understand the URL."""
    from apprise import Apprise, AppriseAsset  # imported here: only agents with settings need it

    logger = logging.getLogger("apprise")
    logger.propagate = False  # its log can quote the secret URL
    logger.setLevel(logging.WARNING)  # the lower levels always quote it
    # A redirect would take the key in a header or in the body along, even out of TLS.
    return Apprise(url, asset=AppriseAsset(http_redirects=False))
