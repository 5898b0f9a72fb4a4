"""The SQL. Each statement is its own transaction, so a paused server holds no lock.

In the statements about a log, $1 is its name.
"""

TABLES = """
CREATE TABLE registry_logs (
    name text COLLATE "C" PRIMARY KEY,
    holder text NOT NULL,
    ttl_s double precision NOT NULL,  -- 0: released
    epoch bigint NOT NULL DEFAULT 1,
    renewals bigint NOT NULL DEFAULT 1,
    trimmed bigint NOT NULL DEFAULT 0
);
CREATE TABLE registry_batches (
    log text COLLATE "C",
    first bigint,
    last bigint NOT NULL,
    entries bytea NOT NULL,  -- a MessagePack array
    PRIMARY KEY (log, first)
) WITH (toast_tuple_target = 8160);
ALTER TABLE registry_batches ALTER entries SET STORAGE EXTERNAL;  -- no compression
"""

SESSION = """
SET search_path = "{schema}";
SELECT set_config('synchronous_commit', CASE current_setting('synchronous_commit')
    WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, false);
-- After a wait for a row's lock, a statement must check its conditions again, not fail.
SET default_transaction_isolation = 'read committed';
-- End the sessions of cancelled calls and of unreachable servers.
SET statement_timeout = '10s';
SET tcp_keepalives_idle = 5;
SET tcp_keepalives_interval = 2;
SET tcp_keepalives_count = 3;
SET tcp_user_timeout = '11s';
-- Plan once, and along the primary keys even while the tables are small.
SET plan_cache_mode = force_generic_plan;
SET enable_seqscan = off;
SET enable_bitmapscan = off;
SET jit = off;
"""

#: $1 is the schema.
INSPECT = """
SELECT current_setting('transaction_read_only')::boolean,
    to_regnamespace(quote_ident($1)) IS NOT NULL,
    to_regclass(quote_ident($1) || '.registry_batches') IS NOT NULL
"""

#: $4 is a count of renewals that the caller has seen expire, or 0.
CLAIM = """
INSERT INTO registry_logs AS log (name, holder, ttl_s) VALUES ($1, $2, $3)
ON CONFLICT (name) DO UPDATE
SET holder = $2, ttl_s = $3, renewals = log.renewals + 1,
    epoch = log.epoch + (log.holder <> $2)::int
WHERE log.holder = $2 OR log.ttl_s = 0 OR log.renewals = $4
RETURNING epoch
"""

OBSERVE = "SELECT renewals, ttl_s FROM registry_logs WHERE name = $1"

RELEASE = "UPDATE registry_logs SET ttl_s = 0 WHERE name = $1 AND holder = $2"

END = """
SELECT coalesce((SELECT last FROM registry_batches WHERE log = $1 ORDER BY first DESC LIMIT 1), 0)
"""

#: The lock on the log's row orders appends and claims. The end may be from before the wait for the
#: lock; the primary key then refuses the batch, or `trimmed` does. The row does not store the end:
#: during a long transaction, such as a backup, its old versions would slow down each append.
APPEND = f"""
INSERT INTO registry_batches (log, first, last, entries)
SELECT name, $3::bigint, $4::bigint, $5::bytea FROM registry_logs
WHERE name = $1 AND epoch = $2 AND trimmed < $3 AND ({END}) = $3 - 1 FOR UPDATE
ON CONFLICT DO NOTHING
RETURNING pg_notify($6, last::text)
"""

#: `octet_length` does not load a large value.
_BYTES_BEFORE = """
sum(octet_length(entries)) OVER (ORDER BY first ROWS UNBOUNDED PRECEDING) - octet_length(entries)
"""

#: Starts at the batch with the position $2, and stops after 256 batches or 1 MiB.
READ = f"""
SELECT first, entries FROM (
    SELECT first, entries, {_BYTES_BEFORE} AS bytes_before FROM registry_batches
    WHERE log = $1 AND last >= $2 AND first >= coalesce((
        SELECT first FROM registry_batches
        WHERE log = $1 AND first <= $2 ORDER BY first DESC LIMIT 1
    ), $2)
    ORDER BY first LIMIT 256
) AS batches WHERE bytes_before < 1 << 20 ORDER BY first
"""

#: Deletes up to 4,096 batches or 16 MiB. Returns no row if there was nothing to delete.
TRIM = f"""
WITH oldest AS (
    SELECT first, last, {_BYTES_BEFORE} AS bytes_before FROM registry_batches
    WHERE log = $1 AND first > (SELECT trimmed FROM registry_logs WHERE name = $1)
    ORDER BY first LIMIT 4096
), step AS (
    SELECT min(first) AS first, max(last) AS last FROM oldest
    WHERE last <= $2 AND bytes_before < 16 << 20
), deleted AS (
    DELETE FROM registry_batches
    WHERE log = $1 AND first BETWEEN (SELECT first FROM step) AND (SELECT last FROM step)
    RETURNING last
)
UPDATE registry_logs SET trimmed = greatest(trimmed, (SELECT max(last) FROM deleted))
WHERE name = $1 AND (SELECT last FROM step) IS NOT NULL
RETURNING trimmed
"""
