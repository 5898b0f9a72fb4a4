"""Docker checks: run a program in a container with the Docker command line client.

The client is used instead of the daemon's socket, so that contexts, remote hosts and credentials
work as they are configured on this machine.
"""

from __future__ import annotations

import shutil

from registry.agent.checks.script import ScriptRunner
from registry.config import check_types
from registry.hooks import CheckResult
from registry.programs.program import user_shell
from registry.values.catalog import CRITICAL, WARNING
from registry.values.definitions import CheckDefinition

DOCKER = "docker"

#: Messages of the docker client when it could not run the program. The client then exits with
#: status 1, which would otherwise be taken for the check's warning.
_CLIENTS_OWN = (
    "Error response from daemon",
    "Error: No such",
    "Cannot connect to the Docker daemon",
)


class DockerRunner(ScriptRunner):
    """Runs `docker exec CONTAINER args…`. A single argument is run by a shell."""

    def __init__(self, definition: CheckDefinition) -> None:
        args = definition.args
        if not args:
            raise ValueError("a docker check needs args")
        super().__init__(definition)
        if len(args) == 1:
            shell = definition.shell or user_shell()
            args = (shell, "-c", *args)
        self._args = (DOCKER, "exec", definition.docker_container_id, *args)

    async def run(self) -> CheckResult:
        if shutil.which(DOCKER) is None:
            return CheckResult(
                CRITICAL, "docker checks need the docker command line client, which is not in $PATH"
            )
        result = await super().run()
        if result.status == WARNING and result.output.startswith(_CLIENTS_OWN):
            return CheckResult(CRITICAL, result.output)
        return result


CHECK_TYPE = check_types.DOCKER.run_by(DockerRunner, type_name="docker")
