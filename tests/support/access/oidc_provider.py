"""The certified OpenID provider of the npm package `oidc-provider`."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from support.platforms.client_packages import install, need

SECRET = "a secret: with + and %"


@contextmanager
def running_provider(redirect_uri: str) -> Iterator[str]:
    """Run a provider with the client "registry", and return its URL."""
    options = "--ignore-scripts --no-audit --no-fund --fetch-retries=1 --fetch-timeout=20000"
    node = need("node")
    script = install("oidc", "*", [need("npm"), "ci", *options.split()]) / "provider.mjs"
    client = {"client_id": "registry", "client_secret": SECRET, "redirect_uris": [redirect_uri]}
    clients = json.dumps([client | {"application_type": "native"}])  # any port of localhost
    with subprocess.Popen(
        [node, script, clients], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None
        yield process.stdout.readline().strip()
