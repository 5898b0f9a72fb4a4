"""The behaviour of the Serf layer, as transcripts of small pools on a virtual clock.

Commands: configure SETTING=N | start NAME [keys=ab] TAG=VALUE | join A B | sync A B | run MS |
kill A | leave A | force-leave A B [prune] | event A NAME PAYLOAD | tags A TAG=VALUE | members A |
query A NAME [ack] [relay=N] | respond A PAYLOAD |
keys A install|use|remove|list KEY | persisted A TOKEN ERROR |
conflict A B PORT | refused A
"""

from pathlib import Path

import pytest

from support.gossip.serf_pool import SerfTranscript
from support.runs.transcripts import play

TRANSCRIPTS = sorted((Path(__file__).parents[1] / "testdata" / "serf").glob("*.txt"))


@pytest.mark.parametrize("path", TRANSCRIPTS, ids=lambda path: path.stem)
def test_transcript(path: Path, request: pytest.FixtureRequest) -> None:
    rewrite = request.config.getoption("--rewrite")
    play(path, SerfTranscript(), rewrite=rewrite)
