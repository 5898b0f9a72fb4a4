"""Judges one release by what the programs have got. It reads no verdict or canary of a rollout."""

import math
from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field

from simulation.fleets.programs import EXITS, FAILS, ONCE, REJECTS, SILENT, Poison, Program
from simulation.fleets.site import BAKE_S, CHECK_S, GRACE_S, TIMEOUT_S, Answer, Site

#: For the leader's next look, and the way of an answer.
SLACK_S = 15
#: After a check of an instance in the first step begins to fail, it has lost the release.
FAILED_BOUND_S = CHECK_S + GRACE_S + SLACK_S
#: Healthy programs return in at most this time: up to seven one by one, after the harmed ones.
RETURN_S = 8 * GRACE_S + SLACK_S
#: After any harm, or after the last program has got the release, no program has it.
BOUND_S = 2 * (BAKE_S + GRACE_S) + TIMEOUT_S + CHECK_S + RETURN_S
#: An answer may have been on its way for this long.
_IN_FLIGHT_S = 1

GOOD = "good releases in an ordinary week"
COMPLETED = "good releases in an ordinary week completed"


def shortfall(counts: Counter[str]) -> str:
    """The one promise that needs many runs."""
    is_short = counts[GOOD] >= 500 and counts[COMPLETED] < 0.99 * counts[GOOD]
    return f"only {counts[COMPLETED]} of {counts[GOOD]} {COMPLETED}" if is_short else ""


@dataclass
class Oracle:
    site: Site
    programs: Sequence[Program]  # also those that are removed, or added later
    tag: int = -1
    profiles: Collection[str] = ()  # that get the tag
    first_step: str = "all"
    poison: Poison | None = None
    event: str = ""  # of an ordinary week
    number: int = 0  # as the operator was told
    withdrawn_s: float = math.inf
    amended_s: float = 0  # when the last further release with the tag was made
    _got_s: dict[Program, float] = field(default_factory=dict)
    _harmed_s: dict[Program, float] = field(default_factory=dict)
    _lost_release: dict[Program, int] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self._began_s = self.site.now_s
        self._former = {each for each in self.programs if each.is_removed}
        #: Those that could try the release, from its beginning until now.
        self._lasting = [
            it for it in self.programs if it.profile in self.profiles and it.habits.kind != ONCE
        ]
        self.look()

    def _fail(self, rule: str, text: str) -> None:
        self.site.scheduler.fail(rule, f"tag {self.tag} with {self.poison}: {text}")

    @property
    def _members(self) -> list[Program]:
        return [each for each in self.programs if each not in self._former]

    @property
    def holders(self) -> list[Program]:
        living = (it for it in self._got_s if not it.is_removed and it.habits.kind != ONCE)
        return [each for each in living if each.got.tag == self.tag]

    @property
    def _witnesses(self) -> list[Program]:
        """Those that the release would harm. One that flaps may be down, so it does not count."""
        if (poison := self.poison) is None:
            return []
        steady = (each for each in self._lasting if not (each.flaps or each.is_removed))
        found = [each for each in steady if poison.profile in ("", each.profile)]
        if poison.symptom == EXITS:  # workers that all exit in one step look like jobs that end
            sizes = Counter(program.group for program in found if program.follows)
            found = [
                program
                for program in found
                if not program.is_worker
                or (
                    program.follows and sizes[program.group] > self._step_size(sizes[program.group])
                )
            ]
        return found if len(found) > poison.holders_max else []

    def _step_size(self, programs: int) -> int:
        """How many of so many programs of one service and profile the first step takes."""
        if self.first_step == "all":
            return programs
        size = int(self.first_step.rstrip("%"))
        return math.ceil(programs * size / 100) if "%" in self.first_step else size

    @property
    def _must_go_back(self) -> bool:
        """Programs that name no instance share one tolerance, and only a failed check shows harm.

        If they exit, they may have been scaled in. Without any that follows, nobody awaits a check.
        """
        witnesses = self._witnesses
        symptom = self.poison and self.poison.symptom
        silent = sum(each.habits.kind == SILENT for each in self._members)
        if any(each.follows for each in witnesses):
            return True
        if symptom in (FAILS, REJECTS):
            return len(witnesses) > silent // 10
        is_tried = any(each.follows and not each.flaps for each in self._lasting)
        return is_tried and len(witnesses) > (silent - 1 if symptom == EXITS else silent // 10) >= 0

    @property
    def _shows_in_first_step(self) -> bool:
        is_single = self.poison is not None and not self.poison.holders_max
        return is_single and self.first_step != "all" and any(it.follows for it in self._witnesses)

    # What the programs tell

    def harmed(self, program: Program) -> None:
        if program.got.tag == self.tag:
            self._harmed_s.setdefault(program, self.site.now_s)

    def will_get(self, program: Program, answer: Answer) -> None:
        """Time a program anew if the operator releases the tag again after its rollback."""
        if program.got.tag == self.tag != answer.tag:
            self._lost_release[program] = program.got.release
        elif answer.tag == self.tag:
            is_newer = answer.release > self._lost_release.pop(program, math.inf)
            if is_newer and self.amended_s:
                self._harmed_s.pop(program, None)

    def answered(self, program: Program) -> None:
        if program.got.tag != self.tag and program in self._got_s:
            self._verify_return(program)
        if program.got.tag != self.tag or program in self._got_s:
            return
        now_s = self._got_s[program] = self.site.now_s
        if now_s > max(self.withdrawn_s, self.site.stale_s) + _IN_FLIGHT_S:
            self._fail("withdrawn release", f"it has reached {program}")
        if program.got.release < self.number:
            self._fail("release number", f"{program} has {program.got}, not {self.number}")
        if self._shows_in_first_step:
            self._verify_first_step(program)
        if not (self.poison or self.event) and program.follows and program.is_starting:
            living = (it for it in self.programs if it.follows and not it.is_removed)
            followers = [it for it in living if it.habits.service == program.habits.service]
            self._verify_serving(followers)
            self._verify_serving([each for each in followers if each.profile == program.profile])

    def _verify_first_step(self, program: Program) -> None:
        """One that leaves is replaced. So a value on which programs exit is tried twice."""
        alike = [it for it in self._members if it.follows and it.group == program.group]
        size = self._step_size(len(alike))
        size *= 2 if self.poison and self.poison.symptom == EXITS else 1
        reached = [each for each in alike if each in self._got_s and not each.is_removed]
        if not program.follows or sum(each in self._lasting for each in reached) > size:
            self._fail("first step", f"{self.first_step} has reached {list(self._got_s)}")

    def _verify_serving(self, programs: list[Program]) -> None:
        restarting = (it.is_starting and it.got.tag == self.tag for it in programs)
        if all(restarting) and sum(each in self._lasting for each in programs) > 1:
            self._fail("service down", f"all of {programs} restart")

    def _verify_return(self, program: Program) -> None:
        """Only a restore may restart them all."""
        steady = [each for each in self._lasting if each.follows and not each.is_removed]
        steady = [each for each in steady if each.habits.service == program.habits.service]
        is_calm = self.site.stale_s < self._began_s and not any(each.flaps for each in steady)
        if self.withdrawn_s < math.inf and is_calm and program in steady and len(steady) > 1:
            self.site.scheduler.note("paced returns")
            if all(each.is_starting and each in self._got_s for each in steady):
                self._fail("service down", f"all of {steady} restart to go back")

    # As time passes

    def look(self) -> None:
        site = self.site
        self._lasting = [it for it in self._lasting if not it.is_removed and site.sees(it)]
        self._is_due = self._must_go_back
        if late := [each for each in self.holders if site.now_s > self._deadline_s(each)]:
            harmed = list(self._harmed_s.items())[:5]
            self._fail("not rolled back", f"{late[:5]} have it; harmed: {harmed}")

    def _deadline_s(self, holder: Program) -> float:
        """A new leader begins each wait again, and so does a further release."""
        calm_s = max(self.site.calm_s, self.amended_s)
        deadlines = [max(self.withdrawn_s, calm_s) + (RETURN_S if holder.follows else SLACK_S)]
        if self.poison is None:
            return deadlines[0]
        harmed = [at_s for it, at_s in self._harmed_s.items() if not (it.is_removed or it.flaps)]
        if harmed and self._is_due:
            deadlines.append(max(min(harmed), calm_s, *self._got_s.values()) + BOUND_S)
            # A large step has a tolerance, and a program that registers anew has the timeout.
            is_plain = self.poison.symptom in (FAILS, REJECTS) and self.first_step.isdigit()
            is_plain = is_plain and holder.follows and holder.habits.while_starting != EXITS
            if is_plain and holder in self._harmed_s and not self.poison.holders_max:
                deadlines.append(max(self._harmed_s[holder], calm_s) + FAILED_BOUND_S)
        return min(deadlines)

    def close(self) -> None:
        """The rollout has ended, and each program has had the time to hear of it."""
        note = self.site.scheduler.note
        holders = self.holders
        if holders and (lacking := [each for each in self._lasting if each not in holders]):
            self._fail("half a rollout", f"{holders[:5]} have it, but not {lacking[:5]}")
        if holders and (self._must_go_back or self.withdrawn_s < math.inf):
            self._fail("not rolled back", f"it has stayed on {holders[:5]}")
        if self.withdrawn_s < math.inf:
            note("releases withdrawn")
        elif self.poison and self._harmed_s:
            note(
                "fatal releases within the known limits"
                if holders
                else "fatal releases rolled back"
            )
            if self._shows_in_first_step:
                note("fatal releases stopped in the first step")
        elif not self.poison and self.site.stale_s < self._began_s:
            self._count_good(is_completed=bool(holders))

    def _count_good(self, *, is_completed: bool) -> None:
        living = (it for it in self.programs if not it.is_dead and it.habits.kind != ONCE)
        if not any(each.profile in self.profiles for each in living):
            return  # no program would show that it has stayed
        note = self.site.scheduler.note
        kind = GOOD if self.event else "good releases"
        note(kind)
        if is_completed:
            note(f"{kind} completed")
        elif self.event in ("jobs", "scaling to zero"):
            self._fail("good release lost", f"to {self.event}")
        elif self.event:
            note(f"good releases lost to {self.event}")
        elif any(each.flaps for each in self._members):
            note("good releases lost while a program flaps")
        elif any(each.is_removed for each in self._members):
            note("good releases lost to the autoscaler")
        elif self.site.reverted_s > self._began_s:
            note("good releases reverted after their end")
        elif self.number:
            self._fail("good release lost", "no program has flapped or left")
