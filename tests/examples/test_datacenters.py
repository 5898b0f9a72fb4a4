"""Two datacenters are built by the page alone, and still work two years later."""

from __future__ import annotations

from pathlib import Path

import pytest

from tools.docs.manual import DOCS
from tools.docs.terminal import follow

#: dig runs with the real clock, because it hangs under libfaketime.
LATER = """
```console
$ wait
$ export LD_PRELOAD={library} FAKETIME=+2y
$ for h in dc?/hosts/*; do registry agent -config-dir=$h >>later.log 2>&1 & done
```

<!-- repeat: the agents start, and find each other -->
```console
$ REGISTRY_HTTP_ADDR=http://127.0.0.41:8500 registry kv put -datacenter=dc1 greeting again
Success! Data written to: greeting
$ LD_PRELOAD= dig @127.0.0.41 -p 8600 payments.query.consul +short
10.1.0.5
$ registry status
Leader: b
```
"""


@pytest.mark.slow
def test_two_datacenters_need_no_command_for_two_years(tmp_path: Path) -> None:
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
    if library is None:
        pytest.skip("libfaketime is not installed")
    page = tmp_path / "page.md"
    page.write_text((DOCS / "datacenters.md").read_text() + LATER.format(library=library))
    follow(page, tmp_path, {"FAKETIME_FORCE_MONOTONIC_FIX": "0"})
