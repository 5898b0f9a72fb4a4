"""The storefront: for each visitor it asks a healthy instance of the pricing service."""

import os
from dataclasses import dataclass

import httpx
from fastapi import FastAPI, HTTPException
from registry_agent_client import Lifespan, NoInstance

HOST = os.environ["HOST"]
PORT = int(os.environ["PORT"])


@dataclass
class Settings:
    title: str


storefront = Lifespan("storefront", address=HOST, port=PORT, into=Settings)
app = FastAPI(lifespan=storefront)
http = httpx.AsyncClient(trust_env=False)


@app.get("/")
async def index() -> dict[str, object]:
    try:
        pricing = await storefront.registry.discover("pricing").pick(wait="5s")
        prices = (await http.get(pricing.url("/prices"))).raise_for_status().json()
    except (NoInstance, httpx.HTTPError) as error:
        raise HTTPException(503, "There are no prices at the moment.") from error
    return {"title": storefront.config.value.title, "prices": prices, "from": pricing.id}
