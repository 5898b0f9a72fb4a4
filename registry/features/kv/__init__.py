"""An addition to the KV store: `versions` of keys."""
