"""The watch type `instances` gives each service what a watch of the type `service` gets."""

import json

import pytest

from support.access.guarded import ROOT, guarded_agent
from support.timing.waiting import until

PLUGIN = """
import json
from pathlib import Path
from registry.hooks import WatchHandler, hookimpl

def create(path, watch):
    def handle(index, data):
        services = data.instances_by_service.items()
        nodes = {name: [row.node.node for row in rows] for name, rows in services}
        Path(path).write_text(json.dumps([nodes, json.loads(data)]))
    return handle

@hookimpl
def registry_watch_handlers():
    return [WatchHandler(key="save", settings=str, create=create)]
"""


@pytest.mark.parametrize(
    ("options", "nodes"),
    [
        ({}, {"db": ["n1"], "Web": ["n1", "n2", "n3"]}),
        ({"passingonly": True}, {"db": ["n1"], "Web": ["n1", "n2"]}),
        ({"tag": "blue"}, {"web": ["n2", "n3"]}),
        ({"filter": 'Node.Node != "n1"'}, {"web": ["n2", "n3"]}),
    ],
)
async def test_it_sees_drains_and_permissions(tmp_path, capsys, options, nodes):
    (tmp_path / "saver.py").write_text(PLUGIN)
    saved = tmp_path / "saved"
    async with guarded_agent(arguments=("-dev", f"-plugin-dir={tmp_path}")) as agent:
        token = await agent.token(service="Web:read web:read db:read", node=":read")
        watch = {"type": "instances", "token": token, "save": str(saved), **options}
        agent.agent.write_config("watch.json", {"watches": [watch]})
        await agent.ok("PUT agent/reload")
        for node, name in (
            ("n1", "db"),
            ("n1", "hidden"),
            ("n1", "Web"),
            ("n2", "web"),
            ("n3", "web"),
        ):
            service = {"Service": name, "Tags": [] if node == "n1" else ["blue"]}
            body = {"Node": node, "Address": "10.0.0.1", "Service": service}
            await agent.ok("PUT catalog/register", ROOT, body)
        await agent.ok("PUT drains", body={"Node": "n3"})

        async def printed(*words):
            flags = [
                f"-{name}={str(value).replace('True', 'true')}" for name, value in options.items()
            ]
            capsys.readouterr()
            assert await agent.run_command(token, "watch", *words, *flags) == 0
            return json.loads(capsys.readouterr().out)

        expected = {name: await printed("-type=service", f"-service={name}") for name in nodes}
        assert await printed("-type=instances") == expected
        await until(lambda: saved.exists() and saved.read_text() == json.dumps([nodes, expected]))
