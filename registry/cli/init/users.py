"""The folder of a person or a CI job: what reaches the HTTPS API, without any token."""

import shlex
from pathlib import Path

from registry.cli.init.cluster import Cluster, Files, Secrets, cli_files

# The folder is copied to another machine, so the script must find it. Bash and zsh name the file
# that they read, but a POSIX shell does not.
_SCRIPT = """\
# Points `registry` at the cluster. Set REGISTRY_HTTP_TOKEN to your token yourself.
for registry_folder in "$(dirname -- "${{BASH_SOURCE:-$0}}")" . ./{name} {origin} ""; do
  if [ -f "$registry_folder/{stem}.pem" ]; then break; fi
done
if [ -z "$registry_folder" ]; then
  echo "env.sh cannot find {stem}.pem: change to its directory, and run: . ./env.sh" >&2
  return 1
fi
registry_folder=$(CDPATH= cd -- "$registry_folder" && pwd)
export REGISTRY_HTTP_ADDR={address}
export REGISTRY_CACERT="$registry_folder/ca.pem"
export REGISTRY_CLIENT_CERT="$registry_folder/{stem}.pem"
export REGISTRY_CLIENT_KEY="$registry_folder/{stem}-key.pem"
unset registry_folder
"""


def certificate_of(folder: Path) -> Path:
    """Return the certificate file in a user's folder."""
    return folder / f"cli-{folder.name}.pem"


def user_files(cluster: Cluster, secrets: Secrets, folder: Path) -> Files:
    """Return the files of the user whose folder this is."""
    stem = certificate_of(folder).stem
    certificate = cli_files(cluster, secrets)
    script = _SCRIPT.format(
        name=folder.name,
        origin=shlex.quote(str(folder.absolute())),
        stem=stem,
        address=shlex.quote(cluster.servers[0].https_url),
    )
    return {
        "ca.pem": secrets.authority,
        f"{stem}.pem": certificate["cli.pem"],
        f"{stem}-key.pem": certificate["cli-key.pem"],
        "env.sh": script,
    }
