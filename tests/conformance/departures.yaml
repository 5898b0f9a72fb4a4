# Where the registry answers otherwise than a recording, on purpose.
#
# `what` and `why` are a row of "Departures on purpose" in registry/docs/compatibility.md, word for
# word. `cases` names each case, and in it the steps by the numbers that a failing replay prints.
# The keys given for a step replace the recorded ones; the other keys and steps still count.

- what: A transaction knows the verb `get-or-empty`
  why: Today's Consul has it, and newer clients use it
  cases:
    txn-get-or-empty:
      1:
        expect:
          status: 200
          json:
            Results:
            - KV: {LockIndex: 0, Key: '${p}/none', Flags: 0, Value: null, CreateIndex: 0, ModifyIndex: 0}
            <more>: true
