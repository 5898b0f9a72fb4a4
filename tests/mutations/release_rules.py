"""Rules of releases and rollouts."""

from mutations.rule import Rule, Seed
from registry.features.appconfig.releases.applying import ApplyRelease, _end_rollouts
from registry.features.appconfig.rollouts import (
    choosing,
    commands,
    deciding,
    evidence,
    fleet,
)
from registry.features.appconfig.serving.query import ReadSources

_CALM = "--seconds 30 --servers 3 --engine raft --faults transfer"
_FLEET = "--fleet state"

RELEASE_RULES = {
    "release-whole": Rule(
        "only one application of a release is served",
        [(ApplyRelease.apply, "in prepared.rollouts:", "in prepared.rollouts[-1:]:")],
        Seed(2, _CALM),
    ),
    "release-header": Rule(
        "a canary is served under the number of the release before it",
        [
            (
                ReadSources.run_as,
                "running if is_canary else current.number",
                "current.number",
            )
        ],
        Seed(0, _FLEET),
    ),
    "rollout-profiles": Rule(
        "a step takes one instance for all profiles",
        [
            (
                choosing.groups_of,
                "trials, lambda each: each.instance.group",
                "trials, lambda each: each.instance.follows",
            ),
            (
                choosing.groups_of,
                "rank), lambda each: each.instance.group",
                "rank), lambda each: each.instance.follows",
            ),
        ],
        Seed(135, _FLEET),
    ),
    "rollout-changed": Rule(
        "a step takes the instances whose configuration stays as it is",
        [(fleet.read_fleet, " not in unchanged", " in unchanged or not unchanged")],
        Seed(40, _FLEET),
    ),
    "rollout-step-size": Rule(
        "a step takes ever more instances",
        [(choosing.Group.lacking, "count - self.tried", "count")],
        Seed(18, _FLEET),
    ),
    "rollout-pace": Rule(
        "all instances of a step restart together",
        [(deciding._take_more, " if name not in waiting", "")],
        Seed(0, _FLEET),
    ),
    "rollout-chosen": Rule(
        "each reader gets a release in its first step",
        [(ReadSources.run_as, "current.is_open or", "bool(taken.places) or")],
        Seed(0, _FLEET),
    ),
    "rollout-health": Rule(
        "an instance may fail again and again if it recovers in between",
        [(evidence._with_health, "old.failures + (not is_restart)", "0")],
        Seed(8, _FLEET),
    ),
    "rollout-grace": Rule(
        "an instance may be down for the whole timeout",
        [(deciding._failure, "if has_fallen and", "if False and")],
        Seed(4, _FLEET),
    ),
    "rollout-rejection": Rule(
        "the refusal of an instance is ignored",
        [(deciding._assess, "bool(each.error)", "False")],
        Seed(41, _FLEET),
    ),
    "rollout-confirmation": Rule(
        "a check that has stopped running during the bake counts as passing",
        [(commands._begin_phase, "asked_again(tx, trial)", "trial")],
        Seed(10, _FLEET),
    ),
    "rollout-exits": Rule(
        "instances that exit on a release are replaced until none is left",
        [(deciding._departures, "gone > max(1, len(trials) // 2)", "False")],
        Seed(21, _FLEET),
    ),
    "rollout-bake": Rule(
        "a step ends before a late failure shows",
        [
            (
                deciding._next_phase,
                "has_passed(rollout.terms.bake_ms, since)",
                "has_passed(0, since)",
            )
        ],
        Seed(4, _FLEET),
    ),
    "rollout-last-step": Rule(
        "the last step is not watched",
        [
            (
                deciding._next_phase,
                "has_passed(rollout.terms.bake_ms, since)",
                "has_passed(0 if rollout.is_open else rollout.terms.bake_ms, since)",
            )
        ],
        Seed(10, _FLEET),
    ),
    "rollout-silent": Rule(
        "programs that name no instance get a release only after its promotion",
        [
            (
                commands._begin_phase,
                "current_of(tx, rollout.app), is_open=True",
                "current_of(tx, rollout.app)",
            )
        ],
        Seed(10, _FLEET),
    ),
    "rollout-rollback": Rule(
        "a rollout goes on after a rollback",
        [(_end_rollouts, "in prepared.ended:", "in ():")],
        Seed(10, _FLEET),
    ),
    "rollout-verdict": Rule(
        "a release that was aborted can still be promoted",
        [(commands.LeaderCommand.apply, "running_rollout(", "get_rollout(")],
        Seed(0, _FLEET),
    ),
}
