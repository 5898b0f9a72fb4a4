"""What a client agent forgives at its start, and what it does not."""

from pathlib import Path

import pytest

from damage.content import ROTATED_KEY
from registry.agent.zeroed_files import discard_zeroed_files
from registry.client import ApiError
from registry.testing.agent_thread import agent_thread
from support.access.authorities import ENCRYPT


@pytest.mark.slow
def test_a_wrong_gossip_key_can_be_corrected_and_a_good_one_stays(tmp_path: Path) -> None:
    with agent_thread(config=ENCRYPT) as server:
        (member,) = server.client.get("/v1/agent/members").json()

        def join(key: str) -> None:
            config = {"node_name": "client", "encrypt": key}
            with agent_thread(config=config, arguments=(), data_dir=tmp_path) as agent:
                agent.client.put(f"/v1/agent/join/{member['Addr']}:{member['Port']}")

        with pytest.raises(ApiError, match="Failed to join"):
            join(ROTATED_KEY)
        join(ENCRYPT["encrypt"])
        join(ROTATED_KEY)


@pytest.mark.parametrize(("content", "has_key"), [(bytes(9), False), (bytes(9) + b"]", True)])
def test_a_keyring_stays_if_it_has_content_or_no_replacement(
    tmp_path: Path, content: bytes, has_key: bool
) -> None:
    (path := tmp_path / "serf" / "local.keyring").parent.mkdir()
    path.write_bytes(content)
    discard_zeroed_files(tmp_path, has_gossip_key=has_key)
    assert path.exists()
