"""What plugins learn about their agent."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from registry.config.discovery import JOIN_KEYS
from registry.config.values import AgentConfig, Tokens
from registry.plugin_api import Api, HttpRelay, PluginStore
from registry.plugins.lifecycle import AgentFacts, SendCall
from registry.values.telemetry.recorder import Recorder
from registry.values.text.discovery import redact_join


def agent_facts(
    config: AgentConfig,
    node_id: str,
    data_dir: Path | None,
    recorder: Recorder,
    api_of: Callable[[str], Api],
    store_of: Callable[[str], PluginStore],
    send_call: SendCall,
    http: HttpRelay,
) -> AgentFacts:
    joins: dict[str, Any] = {key: (*map(redact_join, getattr(config, key)),) for key in JOIN_KEYS}
    safe = replace(config, encrypt="", acl=replace(config.acl, tokens=Tokens()), **joins)
    return AgentFacts(
        node_name=config.node_name,
        node_id=node_id,
        datacenter=config.datacenter,
        is_server=config.server,
        config=msgspec.to_builtins(safe),
        api_of=api_of,
        store_of=store_of,
        data_dir=data_dir,
        recorder=recorder,
        send_call=send_call,
        http=http,
    )
