"""Rules of releases and rollouts."""

from mutations.rule import Rule, Seed
from registry.features.appconfig.releases.applying import ApplyRelease, _end_rollouts
from registry.features.appconfig.rollouts import (
    choosing,
    commands,
    deciding,
    fleet,
    lifecycle,
)
from registry.features.appconfig.serving.query import ReadSources, choose_release

_FLEET = "--fleet state"
_RULES = "features/appconfig/rollouts/test_rules.py"
_SKIPS_LAST_BAKE = """if rollout.is_open:
        return Verdict(State.PROMOTED, "")
    if rollout.phase == BAKING:"""

RELEASE_RULES = {
    "release-whole": Rule(
        "only one application of a release is served",
        [(ApplyRelease.apply, "in prepared.rollouts:", "in prepared.rollouts[-1:]:")],
        "features/appconfig/test_release_state.py::test_a_release_has_one_index_and_leaves_keys_alone",
    ),
    "release-header": Rule(
        "a canary is served under the number of the release before it",
        [(ReadSources.run_as, "release=number", "release=current.number")],
        Seed(0, _FLEET),
    ),
    "rollout-profiles": Rule(
        "a step takes one instance for all profiles",
        [
            (
                choosing.groups_of,
                "changed, lambda each: each.instance.group",
                "changed, lambda each: (0,)",
            ),
            (
                choosing.groups_of,
                "fleet), lambda each: each.instance.group",
                "fleet), lambda each: (0,)",
            ),
        ],
        f"{_RULES}::test_the_first_step_takes_one_instance_of_each_profile",
    ),
    "rollout-changed": Rule(
        "a step takes the instances whose configuration stays as it is",
        [(fleet.read_fleet, " not in unchanged", " in unchanged or not unchanged")],
        Seed(0, _FLEET),
    ),
    "rollout-step-size": Rule(
        "a step takes ever more instances",
        [(choosing.Group.lacking, "count - len(self.present)", "count")],
        Seed(2, _FLEET),
    ),
    "rollout-pace": Rule(
        "all instances of a step restart together",
        [(deciding._next_instances, "if _is_restarting(own, rollout.terms, watch):", "if False:")],
        Seed(18, _FLEET),
    ),
    "rollout-chosen": Rule(
        "each reader gets a release in its first step",
        [(choose_release, "if current.is_open:", "if current.rollout_revision:")],
        Seed(0, _FLEET),
    ),
    "rollout-quiet": Rule(
        "an instance may fail again and again if it recovers in between",
        [
            (
                deciding._confirm,
                "has_passed(terms.bake_ms, it.changed_index)",
                "has_passed(0, it.changed_index)",
            )
        ],
        Seed(2, _FLEET),
    ),
    "rollout-grace": Rule(
        "an instance may be down for the whole timeout",
        [(deciding._harm, "if trial.is_starting else terms.grace_ms", "if True else 0")],
        Seed(3, _FLEET),
    ),
    "rollout-rejection": Rule(
        "the refusal of an instance is ignored",
        [(deciding._harm, "if trial.error:", "if False:")],
        Seed(3, _FLEET),
    ),
    "rollout-confirmation": Rule(
        "a check that has stopped running during the bake counts as passing",
        [(commands._asked_again, "tx.index if trial.instance.is_attested else 0", "0")],
        Seed(2, _FLEET),
    ),
    "rollout-exits": Rule(
        "instances that exit on a release are replaced until none is left",
        [(choosing.Group.lacking, "if self.is_deserted:", "if False:")],
        Seed(14, _FLEET),
    ),
    "rollout-last-step": Rule(
        "the last step is not watched",
        [(deciding.decide, "if rollout.phase == BAKING:", _SKIPS_LAST_BAKE)],
        f"{_RULES}::test_the_example_of_the_manual",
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
        f"{_RULES}::test_the_example_of_the_manual",
    ),
    "rollout-untried": Rule(
        "an untried release is not watched",
        [
            (
                deciding._watch_untried,
                "if not watch.has_passed(rollout.terms.bake_ms, rollout.phase_index):",
                "if False:",
            )
        ],
        f"{_RULES}::test_an_untried_release_is_watched_for_one_bake",
    ),
    "rollout-replaced": Rule(
        "each further release harms another instance",
        [(lifecycle._run, "rollout.number, kept,", "rollout.number, [],")],
        Seed(1, _FLEET),
    ),
    "rollout-return": Rule(
        "all instances restart together to go back",
        [(deciding._return_more, "if service not in restarting:", "if True:")],
        f"{_RULES}::test_a_rollback_is_paced_unless_it_is_immediate",
    ),
    "rollout-rollback": Rule(
        "a rollout goes on after a rollback",
        [(_end_rollouts, "in prepared.ended:", "in ():")],
        Seed(0, _FLEET),
    ),
}
