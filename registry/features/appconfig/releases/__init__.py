"""Releases: new revisions of some applications of one repository, kept under a number.

    proposals     what a client asks for, and the plan that it gets. Start here
    preparing     the leader's step, which turns a proposal into a command
    drafting      what a proposal of files wants for each application, and who may ask for it
    assigning     the same for overrides and secrets
    rolling_back  the same for a rollback, and which releases it ends
    approvals     refuses an approval policy that would guard nothing, or lock out an instance
    drafts        the result of drafting, and what the log gets of it
    packing       makes that fit into the log
    pieces        holds the parts of a release that needs several entries
    claims        which applications belong to a repository
    history       what an application was served before
    newest        the newest files of an application, whether or not they are served
    holds         which files wait after a rollback or a failure, and what `resume` releases
    judging       stops an application, or plans its rollout
    uploads       in the sandbox: reads the files of a proposal
    comparing     in the sandbox: merges and validates an application, before and after
    contained     in the sandbox: drops the overrides that new files have made needless
    effects       in the sandbox: types the values of a `set`, and judges its result
    remains       in the sandbox: what later files keep of a rolled-back change
    differences   in the sandbox: how single files have changed
    applying      the command that stores a release
    retention     which releases are removed to make room, and the purge of one
    needs         the releases that are removed last
    queries       reads of stored releases
    applications  reads of applications, repositories and overrides
    schemas       the objects of the API
    endpoints     `/v1/release/…`

`../DESIGN.md` has the reasons.
"""
