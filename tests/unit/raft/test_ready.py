"""The log explains each change of role in words."""

import re
from pathlib import Path

from registry.raft import ready

CODE = re.compile(r'(?:_become_\w+\(|_campaign\(|_change_role\(|resign\(|_reason = ).*"([a-z-]+)"')


def test_each_reason_code_has_an_explanation() -> None:
    sources = Path(ready.__file__).parent.rglob("*.py")
    codes = {code for path in sources for code in CODE.findall(path.read_text())}
    assert {"asked-to", "no-quorum", "lease-lost"} <= codes
    for code in codes:
        assert " " in ready.RoleChange(ready.RaftRole.FOLLOWER, 1, "", code).explanation
