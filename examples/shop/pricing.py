"""The pricing service: the prices of the shop, in the currency that its configuration names."""

import os
from dataclasses import dataclass

from fastapi import FastAPI
from registry_agent_client import Lifespan

HOST = os.environ["HOST"]
PORT = int(os.environ["PORT"])
INSTANCE = f"pricing-{PORT}"
EUROS = {"coffee": 8.0, "tea": 4.0}


@dataclass
class Settings:
    currency: str
    rates: dict[str, float]

    def __post_init__(self) -> None:
        print(f"{INSTANCE} got the currency {self.currency}", flush=True)


def quote() -> dict[str, str]:
    settings = pricing.config.value
    rate = settings.rates[settings.currency]
    return {item: f"{euros * rate:.2f} {settings.currency}" for item, euros in EUROS.items()}


# The check does what a request does, so a configuration that breaks requests makes it critical.
pricing = Lifespan(
    "pricing",
    id=INSTANCE,
    address=HOST,
    port=PORT,
    into=Settings,
    profile="prod",
    check=lambda: bool(quote()),
)
app = FastAPI(lifespan=pricing)


@app.get("/prices")
async def prices() -> dict[str, str]:
    return quote()
