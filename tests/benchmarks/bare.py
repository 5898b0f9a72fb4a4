"""The floor of a small request in Python: a bare Starlette application that reads from RocksDB.

It runs on stock uvicorn, and has no consensus, tokens, limits, metrics or gzip. It takes an agent's
command line, and answers just enough of the API for the row `get_200k`.
"""

import base64
import json
import sys
from pathlib import Path

import msgspec
import uvicorn
from rocksdict import Options, Rdict
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route


def application(store: Rdict) -> Starlette:
    async def get(request: Request) -> Response:
        key = request.path_params["key"]
        entry = {"LockIndex": 0, "Key": key, "Flags": 0, "Value": store[key.encode()]}
        body = msgspec.json.encode([entry | {"CreateIndex": 1, "ModifyIndex": 1}])
        return Response(body, headers={"X-Consul-Index": "1"}, media_type="application/json")

    async def put(request: Request) -> Response:
        store[request.path_params["key"].encode()] = await request.body()
        return Response("true")

    async def put_many(request: Request) -> Response:
        for each in await request.json():
            store[each["KV"]["Key"].encode()] = base64.b64decode(each["KV"]["Value"])
        return Response("true")

    return Starlette(
        routes=[
            Route("/v1/kv/{key:path}", get),
            Route("/v1/kv/{key:path}", put, methods=["PUT"]),
            Route("/v1/txn", put_many, methods=["PUT"]),
        ]
    )


if __name__ == "__main__":
    config = json.loads(Path(sys.argv[2].removeprefix("-config-file=")).read_text())
    app = application(Rdict(config["data_dir"], Options(raw_mode=True)))
    uvicorn.run(app, host=config["client_addr"], port=8500, access_log=False)
