"""After a failure, finds out which program each server runs, and advises the next step."""

from collections.abc import Mapping

ANSWERS = {"registry": "the registry answers", "consul": "Consul answers", "": "nothing answers"}


def running(programs: Mapping[str, str], program: str) -> str:
    """Name the servers that run `program`. `programs` maps each server to its program."""
    return ", ".join(name for name, each in programs.items() if each == program)


def observed(programs: Mapping[str, str]) -> str:
    return "\n".join(f"    {name}: {ANSWERS[each]}" for name, each in programs.items())


def next_step(programs: Mapping[str, str], *, are_files_written: bool) -> str:
    """Return advice for the user after `to-consul run` has failed with writes still frozen."""
    ours, consul, silent = (running(programs, each) for each in ("registry", "consul", ""))
    if not consul and not silent:
        return (
            "The servers take no writes. To go on, remove the cause and repeat this command.\n"
            "To stay with the registry, run `registry to-consul abort`."
        )
    if silent and not are_files_written:
        return f"Start the registry on {silent}, and repeat this command."
    steps = []
    # The registry may have lost its quorum, so the user must first switch the servers by hand.
    if ours and are_files_written:
        steps.append(f"Kill the registry on {ours}, and start Consul there.")
    if silent:
        steps.append(f"Start Consul on {silent}. If it does not start, its log says why.")
    steps.append(f"{'Then' if steps else 'Remove the cause, and'} repeat this command.")
    if not consul:
        steps.append(
            f"To stay with the registry instead, start it on {silent}, and run "
            "`registry to-consul abort`."
        )
    return "\n".join(steps)
