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

- what: '`false` and `0` switch a flag off: `?recurse=false`, `?pretty=0`'
  why: Consul ignores the value, so `DELETE …?recurse=false` deletes a whole tree
  cases:
    kv-recurse-value:
      2:
        expect: {status: 404, empty: true}
    head-pretty:
      3:
        expect:
          status: 200
          text: '<re:\[\{"LockIndex":0,.*\}\]>'

- what: A name with unprintable characters can be read and removed by its escaped path
  why: A body can create such a name, and Consul then refuses every path to it
  cases:
    err-unprintable:
      1: &missing
        expect: {status: 404, empty: true}
      2: *missing
      3: *missing
