"""The rule language of access control, and the permissions that rules give.

The package is pure: it has no state, clock or network. `rules` parses texts, and `permissions`
decides single requests. Tokens and policies are stored by `registry.state.acl`.

There are three ways to ask `Permissions` about a right:

* `allows`, if the request needs the right. `validate` is the same question, and raises. The use is
  recorded for `registry acl suggest` (`usage`).
* `would_allow`, if the request also works without the right, for example to show one more field.
  The answer is that of `allows`, but nothing is recorded.
* `hides_some` and `hides_all`, about reading the names below a prefix. They look only at the rules,
  so a query can skip a scan, or report a filtered answer, without revealing which names exist.

`allows_all` is a shortcut for lists. If it is true for a prefix, no name with that prefix needs a
check. If it is false, check each name. `explain` names the rule behind a decision, for errors and
for `registry acl explain`.

In *observe mode*, most denials are only reported, so that operators can try out their policies
(`observe_mode`). Callers never check the mode. For a decision that must hold even then, they ask
`permissions.enforced`.
"""
