"""Releases: new revisions of some applications, served from one index and kept under a number.

    proposals     what a client asks for, and the plan that it gets. Start here
    preparing     the leader's step, which turns a proposal into revisions
    drafts        how each kind of proposal changes revisions, and the permissions for that
    uploads       in the sandbox: reads the files of a proposal
    comparing     in the sandbox: merges and validates an application, before and after
    approval      whether a release needs approval
    pitfalls      warnings for its author and its approver
    applying      the command that stores a release
    purging       the command that erases the files of one
    queries       reads of stored releases
    applications  the list of applications, and their overrides
    schemas       the objects of the API
    endpoints     `/v1/release/…`

`../DESIGN.md` has the reasons.
"""
