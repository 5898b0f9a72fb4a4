"""The self-checks of secrets keys."""

from typing import Final

from registry.server.secrets.decryption_checks import DecryptionChecks
from registry.values.findings import Finding

#: Time limit for each server. A slower server is left out here, and reported by another check.
_ANSWER_S: Final = 1.5


async def undecryptable(trials: DecryptionChecks, node: str) -> list[Finding]:
    """Report the secrets keys that the state needs but this server lacks."""
    if not (await trials.own_keys(await trials.census.recently_needed())).missing:
        return []
    needed = await trials.census.needed()  # count again: a rotation may have finished
    missing = (await trials.own_keys(needed)).missing
    return [
        Finding(
            severity="critical",
            text=f"{node} cannot decrypt the secrets of the key {key}: {missing[key.fingerprint]}.",
            remedy=f"Give {node} that key, from another server or from admin/secrets.keys.",
        )
        for key in needed
        if key.fingerprint in missing
    ]


async def unshared_keys(trials: DecryptionChecks) -> list[Finding]:
    """Report servers that could not decrypt the secrets that another server would write."""
    if trials.keeper is None:
        return []
    servers = [each for each in await trials.ask_all([], _ANSWER_S) if not each.error]
    writers = {each.encrypts: each.node for each in servers if each.encrypts}
    return [
        Finding(
            severity="warning",
            node=server.node,
            text=f"{server.node} lacks the secrets key {key}, with which {writer} encrypts.",
            remedy=f"Add that key to the secrets.key_file of {server.node}, and reload it.",
        )
        for server in servers
        for key, writer in writers.items()
        if key not in server.loaded
    ]
