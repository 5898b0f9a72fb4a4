"""The applications that a manifest lists. A file named after one is no profile of another.

The rule is applied while a directory is read. So such a file is not in the other application's
content at all, and no way to read that content needs a check of its own.
"""

from registry.appconfig.files.manifest import Manifest
from registry.appconfig.files.tree import ANY


class Listed:
    """The names of applications anywhere in a manifest, and its patterns such as `pay-*`."""

    def __init__(self, manifest: Manifest) -> None:
        ruled = (name for rule in manifest.files for name in rule.apps)
        claims = {*(manifest.applications or [ANY]), *manifest.rollout.applications, *ruled}
        self.names = {each for each in claims if each and not each.endswith(ANY)}
        self._prefixes = {each[:-1] for each in claims if each.endswith(ANY)}

    def is_claimed(self, name: str) -> bool:
        return name in self.names or self._has_prefix(name, length_min=0)

    def is_for_another(self, stem: str, name: str) -> bool:
        """Whether the file name `NAME-PROFILE` starts with a listed name longer than `name`.

        For `shop`, the pattern `shop-admin*` counts as such a name. The pattern `shop-*` does not,
        because it would leave `shop` without any profile.
        """
        length_min = len(f"{name}-") + 1
        ends = (at for at, letter in enumerate(f"{stem}-") if letter == "-" and at >= length_min)
        return any(stem[:end] in self.names for end in ends) or self._has_prefix(stem, length_min)

    def _has_prefix(self, text: str, length_min: int) -> bool:
        return any(text[:end] in self._prefixes for end in range(length_min, len(text) + 1))
