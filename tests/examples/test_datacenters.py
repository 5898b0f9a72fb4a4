"""Two datacenters are built by the page alone, and still work two and six years later."""

from pathlib import Path

import pytest

from tools.docs.manual import DOCS
from tools.docs.terminal import follow

RESTART = """
```console
$ wait
$ export LD_PRELOAD={library} FAKETIME=+{years}y
$ for h in dc?/hosts/*; do registry agent -config-dir=$h >>later.log 2>&1 & done
```
"""

#: The secondary comes first, so it must do without the primary.
RENEW = """
<!-- repeat: the agents start -->
```console
$ for h in 11 31; do LD_PRELOAD= curl -so /dev/null 127.0.0.$h:8500/ui && echo $h; done
11
31
$ registry rotate certificates -dir=dc2
$ registry rotate certificates -dir=dc1
```
"""

#: dig runs with the real clock, because it hangs under libfaketime.
USE_AND_STOP = """
<!-- repeat: the agents start, and find each other -->
```console
$ REGISTRY_HTTP_ADDR=http://127.0.0.41:8500 registry kv put -datacenter=dc1 greeting again
Success! Data written to: greeting
$ LD_PRELOAD= dig @127.0.0.41 -p 8600 payments.query.consul +short
10.1.0.5
$ registry status
Leader: b
$ kill $(cat dc?/data/*.pid)
```
"""


@pytest.mark.slow
def test_two_datacenters_need_a_command_only_when_their_authority_ends(tmp_path: Path) -> None:
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
    if library is None:
        pytest.skip("libfaketime is not installed")
    page = tmp_path / "page.md"
    valid = RESTART.format(library=library, years=2) + USE_AND_STOP
    expired = RESTART.format(library=library, years=6) + RENEW + USE_AND_STOP
    page.write_text((DOCS / "datacenters.md").read_text() + valid + expired)
    follow(page, tmp_path, {"FAKETIME_FORCE_MONOTONIC_FIX": "0"})
