"""Finds out whether a name selects anything. As on Consul, the API deletes nothing with success."""

from registry.client import ApiError, Client
from registry.errors import RegistryError


def may_exist(client: Client, path: str) -> bool:
    """Return False if the agent says that there is nothing at `path`.

    Ask before the deletion, and send the deletion in any case: its error, such as a denial, is the
    better explanation.
    """
    try:
        client.get(path)
    except ApiError as error:
        # Consul answers the read of an unknown token or policy with 403.
        return not (error.status == 404 or (error.status, error.text) == (403, "ACL not found"))
    except RegistryError:
        pass
    return True
