"""Secrets of releases, for tests that need something encrypted in the state."""

from __future__ import annotations

from typing import Any


def with_secrets(app: str, default: str = "{}", **secrets: str) -> dict[str, Any]:
    """The body for `PUT /v1/release/apply`. `GET /v1/appconfig/APP` then returns the secrets."""
    return {
        "Files": {"registry.yaml": "references: true", f"{app}/default.yaml": default},
        "Set": [
            {"Application": app, "Name": name, "Value": value, "Secret": True}
            for name, value in secrets.items()
        ],
    }
