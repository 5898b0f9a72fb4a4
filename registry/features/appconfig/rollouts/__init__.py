"""Rollouts: a release goes to the instances of an application step by step, or goes back.

    records     a rollout, and the trial of each instance that has got it. Start here
    transitions which state may follow which
    fleet       the instances of an application, as the catalog and their reports show them
    planning    how a new release begins: at once, or in which steps
    choosing    which instances a step takes next. Pure
    deciding    what the evidence means, and what the leader does next. Pure
    storage     the rollouts in the state, and which instances are served which release
    lifecycle   how a rollout begins and ends, and how its instances return
    setbacks    the files that went back last, and whether their instances have recovered
    excuses     the instances for which a rollback does not wait
    evidence    records checks and reports, inside `apply`
    attesting   each agent's task that confirms that checks have run; `confirmations` has its calls
    renewals    the same for leased instances, on the leader
    commands    the leader's decisions, and those of people
    leader      the task that measures time, and proposes the decisions
    judging     asks the judges of plugins, beside that task
    gauges      what monitoring sees
    queries     the read of one rollout
    endpoints   its part of the API; `schemas` has the objects

`../DESIGN.md` has the reasons.
"""
