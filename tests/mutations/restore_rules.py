"""Rules for restores, for harmful commands, and for the budget of the event loop."""

from mutations.rule import Rule, Seed
from registry.server.long_reads import FirstSlice
from registry.server.restores import prepare_restore, replace_state
from registry.state.backup.restore import Restores
from registry.state.backup.rows import RowReader
from registry.state.kv import delete_tree
from registry.state.machine import StateMachine, encode_command

RESTORE_RULES = {
    "restore-foreign-index": Rule(
        "indexes stay below those in the backup of another cluster",
        [(Restores.switch, "above=command.highest_index", "above=0")],
        "state/backup/test_restore.py::test_indexes_continue_one_above_the_snapshot",
    ),
    "restore-leftovers": Rule(
        "a restore keeps the keys that its backup does not have",
        [(Restores._finish, "before.delete_range(STATE, _RESTORE_ROWS)", "pass")],
        Seed(0, "--seconds 20 --restores yes --faults transfer"),
    ),
    "poison-command": Rule(
        "a value out of range reaches the log, and its exception stops all servers",
        [
            (encode_command, "_command_bounds(type(command)).decode(raw)", "pass"),
            (StateMachine._run_command, "return self._failed(entry, error)", "raise"),
        ],
        "state/test_failures.py::test_a_command_that_raises_is_refused_and_the_batch_goes_on",
    ),
    "wrong-rows": Rule(
        "a restore verifies only the checksums",
        [(RowReader.validate_rows, "in pairs:", "in (yield from pairs) or ():")],
        Seed(0, "--seconds 15 --faults wrong_rows"),
    ),
    "wrong-rows-leader": Rule(
        "the leader trusts the rows that an agent sends for a restore",
        [(prepare_restore, ", rows)", ")")],
        Seed(0, "--seconds 15 --faults wrong_rows"),
    ),
    "restore-pieces": Rule(
        "the chunks of a restore are the frames of its dump, which end only after a record",
        [
            (
                replace_state,
                "dump.read, CHUNK_BYTES",
                "lambda: dump.readline() if not number else "
                "(head := dump.read(8)) + dump.read(int.from_bytes(head[:4]))",
            )
        ],
        Seed(0, "--seconds 1 --faults big_tree"),
    ),
    "long-listing": Rule(
        "a long read stays on the event loop",
        [(FirstSlice._look_at_clock, "elif now_s > self._look_s:", "elif False:")],
        Seed(0, "--seconds 1 --faults big_tree"),
    ),
    "long-delete": Rule(
        "a big tree is deleted key by key in one turn",
        [(delete_tree, "TREE_KEYS_MAX", "10**9")],
        Seed(0, "--seconds 1 --faults big_tree"),
    ),
    "long-restore": Rule(
        "followers write a restored state on the event loop",
        [(StateMachine._switch_preparation, "work(throttle)", "pass")],
        Seed(0, "--seconds 1 --servers 3 --faults big_tree"),
    ),
    "restore-index": Rule(
        "a restore does not raise the indexes",
        [(Restores.switch, "Indexes(raised.offset, raised.floor,", "Indexes(0, 0,")],
        "state/backup/test_restore.py::test_an_older_snapshot_lowers_no_index",
    ),
}
