"""Networks between real processes that tests can cut or impair."""
