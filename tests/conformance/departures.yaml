# Where the registry answers otherwise than a recording, on purpose.
#
# `what` and `why` become a row of "Departures on purpose" in compatibility.md.
# `cases` names each case, and in it the steps by the numbers that a failing replay prints.
# The keys given for a step replace the recorded ones; the other keys and steps still count.
# `adds` is for a new field in many answers: in the steps whose request matches `to`, each expected
# object that has the field `beside` also has `fields`. `if_it_is` asks for one value of `beside`.
# `appends` is for a longer text in many answers: in each body, and in the output of each command, a
# match of this regular expression is compared as its group `to`. `example` is one such text.

- what: A node's metadata has the key `consul-version`
  why: Today's Consul has it
  cases:
    en-body-token:
      6:
        expect: &indexed
          status: 200
          headers: {X-Consul-Index: <index>, Content-Type: application/json}
          json:
          - &instance
            ID: ${node_id}
            Node: ${node}
            Address: ${address}
            Datacenter: ${dc}
            TaggedAddresses: {lan: '${address}', lan_ipv4: '${address}', wan: '${address}', wan_ipv4: '${address}'}
            NodeMeta: {consul-network-segment: '', consul-version: 1.8.4}
            ServiceKind: ''
            ServiceID: ${p}-s
            ServiceName: ${p}-s
            ServiceTags: []
            ServiceAddress: ''
            ServiceWeights: {Passing: 1, Warning: 1}
            ServiceMeta: {}
            ServicePort: 0
            ServiceEnableTagOverride: false
            ServiceProxy: {MeshGateway: {}, Expose: {}}
            ServiceConnect: {}
            CreateIndex: <index:1>
            ModifyIndex: <index:1>
    en-body-token-sync:
      5: &synced
        expect: {<<: *indexed, json: [{<<: *instance, ServiceID: '${p}', ServiceName: '${p}'}]}
      7: *synced
    ar-service-identity:
      7:
        expect:
          <<: *indexed
          json:
          - {<<: *instance, ServiceID: '${p}-w', ServiceName: '${p}-w', CreateIndex: '<index:4>', ModifyIndex: '<index:4>'}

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

- what: A transaction has up to 128 operations
  why: Today's Consul allows them
  cases:
    txn-too-many:
      3:
        expect: {status: 200, json: {Errors: null, <more>: true}}

- what: An agent shows its services with their `Datacenter`
  why: Today's Consul has it
  adds:
    to: GET /v1/agent/(service|health/service)
    beside: EnableTagOverride
    fields: {Datacenter: '${dc}'}

- what: An agent lists its checks with their `Interval` and `Timeout`
  why: Today's Consul has them, and Ansible reads them
  adds:
    to: GET /v1/agent/checks
    beside: Definition
    fields: {Interval: <duration>, Timeout: <duration>}

- what: After `Permission denied` follow the token's accessor, the permission and the resource
  why: Today's Consul has them, and clients show only the body
  appends: |-
    (?x) (?P<to>Permission\ denied):
    \ (anonymous\ token | token\ with\ AccessorID\ '[^']*')
    \ lacks\ permission\ '[a-z_]+:[a-z-]+' (\ on\ \\?"[^"]*")?
    (\.\ The\ anonymous\ token\ is\ used\ [a-z ]+\.)?
  example: "Permission denied: anonymous token lacks permission 'acl:read'"
  cases:
    en-check:  # these steps have recorded another explanation
      3: &denied
        expect: {status: 403, text: Permission denied}
      4: *denied
      5: *denied
      7: *denied

- what: A denied request for the keyring is a 403, like other denials
  why: Today's Consul answers so
  cases:
    eo-keyring: {2: *denied, 3: *denied, 5: *denied, 6: *denied, 7: *denied, 8: *denied}
    clt-agent:
      13:
        expect:
          exit: 1
          stdout: [==> Gathering installed encryption keys...]
          stderr: ['error: Unexpected response code: 403 (Permission denied)']

- what: An agent describes itself with its `PrimaryDatacenter`
  why: Today's Consul has it
  adds:
    to: GET /v1/agent/self
    beside: Revision
    fields: {PrimaryDatacenter: '${dc}'}

- what: A session whose id is no UUID is unknown, and no error
  why: Today's Consul answers so, and Ansible relies on it
  cases:
    session-bad-id:
      1:
        expect: {status: 200, headers: {X-Consul-Index: <index>}, json: []}
      3:
        expect: {status: 200, json: true}
      5:
        expect: {status: 404, text: Session id 'abc' not found}

- what: With access control, the removal or maintenance of an unknown service or check is a 404
  why: Today's Consul answers so; a 500 makes clients try again
  cases:
    en-register:
      10: &unknown_id
        expect: {status: 404, text: '<re:Unknown (service|check) ID "${p}-none"\. Ensure .*>'}
    en-check: {20: *unknown_id}
    en-maintenance: {7: *unknown_id}

- what: After `Invalid wait time` and `Invalid max_stale value` follows how to write a duration
  why: The usual mistake is a number without its unit
  appends: |-
    (?P<to>Invalid (wait time|max_stale value "[^"]*")): write a number with its unit, such as 5s or 2m
  example: "Invalid wait time: write a number with its unit, such as 5s or 2m"

- what: The 404 for an unknown path has a text
  why: Today's Consul has it, and the tests of Terraform's provider read it
  cases:
    err-unknown-path:
      1: &unknown_path
        expect: {status: 404, text: 'Invalid URL path: not a recognized HTTP API endpoint'}
      3: *unknown_path
      4: *unknown_path
      5: *unknown_path
    head-errors: {4: *unknown_path}
    eo-order: {14: *unknown_path}

- what: The configured management token is described as `Initial Management Token`
  why: Today's Consul calls it so
  adds:
    to: GET /v1/acl/token/self
    beside: Description
    if_it_is: Master Token
    fields: {Description: Initial Management Token}
  cases:
    cla-token-list:
      2:
        keep: ^AccessorID:\s+(\$\{id\}|0000)|\$\{p\}|Anonymous|Initial
        expect:
          exit: 0
          stdout: ['AccessorID:       ${id}', 'Description:      ${p}', 'Description:      Anonymous Token',
            'Description:      Initial Management Token']
          stderr: []

- what: A session with a `Namespace` is refused
  why: Consul ignores it, so the session would lock the keys of all clients
  cases:
    err-namespace-body:
      2:
        save: {}
        expect: {status: 400, text: '<re:.*Namespaces are a Consul Enterprise feature>'}

- what: Checks in the catalog get the new name and tags of their service
  why: Old tags mislead filters and readers
  cases:
    health-check-service-fields:
      5:
        expect: {status: 200, json: [{ServiceTags: [t3], <more>: true}]}

- what: An HTTP check that gets a 500 has that response as its output
  why: The recording was made before the check's first run, so a replay raced with that run
  cases:
    ac-http-500:
      2:
        until: {text: 500 Internal}
        expect:
          status: 200
          headers: {Content-Type: application/json}
          json:
            ${p}:
              Node: ${node}
              CheckID: ${p}
              Name: ${p}
              Status: critical
              Notes: ''
              Output: 'HTTP GET http://${target}/status/500: 500 Internal Server Error Output: status 500'
              ServiceID: ''
              ServiceName: ''
              ServiceTags: []
              Type: http
              Definition: {}
              CreateIndex: 0
              ModifyIndex: 0

- what: Thresholds of a check also apply to its first result
  why: Otherwise each restart skips them
  cases:
    ac-failures-first-counts:
      2:
        until: {'${p}/Status': passing}
        expect: {status: 200, json: {'${p}': {Status: passing, <more>: true}}}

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

- what: A list that ACLs have filtered has the header `X-Consul-Results-Filtered-By-ACLs`
  why: Today's Consul has it; a short list must not look complete
  cases:
    ec-nodes:
      5:
        expect:
          status: 200
          headers:
            X-Consul-Index: <index>
            X-Consul-Results-Filtered-By-ACLs: 'true'
            Content-Type: application/json
          json:
          - ID: ''
            Node: ${p}-n
            Address: 10.0.0.1
            Datacenter: ${dc}
            TaggedAddresses: null
            Meta: null
            CreateIndex: <index:1>
            ModifyIndex: <index:1>

- what: The list of tokens has `SecretID`, which is `<hidden>` without acl write, and is ordered by `AccessorID`
  why: Today's Consul has the field, and newer clients use it; an order by secret would need the whole list in each read
  cases:
    ay-create:
      6:
        expect: {status: 200, json: [{AccessorID: '${acc}', SecretID: <uuid>, Legacy: true, <more>: true}]}
    al-login:
      11: &listed
        expect: {status: 200, json: [{AccessorID: '${id}', SecretID: <uuid>, <more>: true}]}
    at-expiry-limits:
      10: *listed
    at-create-full:
      5: *listed
      6: *listed
      7: *listed
    at-rights:
      4:
        expect: {status: 200, json: [{AccessorID: '${none_id}', SecretID: <hidden>, <more>: true}]}

- what: The list of auth methods has `MaxTokenTTL` and `TokenLocality`
  why: Today's Consul has them
  cases:
    al-method:
      3:
        expect:
          status: 200
          json:
          - {Name: '${p}', Type: jwt, DisplayName: dn, Description: d, MaxTokenTTL: 5m0s,
            TokenLocality: global, CreateIndex: '<index:1>', ModifyIndex: '<index:1>'}

- what: Auth methods may have the type `oidc`
  why: Consul Enterprise has it
  cases:
    al-method-errors:
      2: &login_types
        expect: {status: 500, text: 'Invalid Auth Method: Type should be one of: [jwt kubernetes oidc]'}
      3: *login_types
      17:
        expect:
          status: 500
          text: 'Invalid Auth Method: ''OIDCDiscoveryURL'' must be set for type "oidc"'
    cla-auth-method:
      5:
        expect:
          exit: 1
          stdout: []
          stderr:
          - 'Failed to create new auth method: Unexpected response code: 500 (Invalid Auth Method: Type should be one of: [jwt kubernetes oidc])'

- what: An unknown name of a policy is a 404, and its text ends with `ACL not found`
  why: Today's clients read only a 404 as a missing policy
  cases:
    ap-create:
      7:
        expect: {status: 404, text: 'Requested policy does not exist: ACL not found'}

- what: A token may expire later than in 24 hours
  why: Today's Consul has no such limit
  cases:
    at-expiry-limits:
      3:
        expect: {status: 200, json: {ExpirationTime: <time>, <more>: true}}
      8:
        expect: {status: 200, json: {ExpirationTime: '2100-01-01T00:00:00Z', <more>: true}}

- what: There is a second built-in policy, `builtin/global-read-only`, so the start of an id may fit both
  why: Today's Consul has it
  cases:
    cla-token-short:
      3:
        cmd: acl token create -policy-id 00000000-0000-0000-0000-000000000001

- what: Identities keep the order in which they were written, unless one occurs twice
  why: Terraform would plan a change at each run
  cases:
    at-create-full:
      4:
        expect:
          status: 200
          json:
            Policies: [{ID: '${a}', Name: '${p}-a'}, {ID: '${b}', Name: '${p}-b'}]
            Roles: [{ID: '${r}', Name: '${p}-r'}]
            ServiceIdentities: [{ServiceName: web}, {ServiceName: db, Datacenters: ['${dc}']}]
            NodeIdentities: [{NodeName: n1, Datacenter: '${dc}'}]
            CreateIndex: <index:4>
            <more>: true
    cla-token:
      1:  # in the order that the next steps have recorded
        cmd: acl token create -description d -policy-name global-management -service-identity db:dc1,dc2
          -service-identity web -node-identity n:dc1

- what: '`acl token update` keeps the policies, roles and identities for which it has no flag'
  why: Today's Consul does; a new description must not remove all permissions
  cases:
    cla-token:
      5:
        keep: '^(Description| )'
        expect:
          exit: 0
          stdout: ['Description:      new', '   <uuid> - global-management', '   db (Datacenters: dc1, dc2)',
            '   web (Datacenters: all)', '   n (Datacenter: dc1)']
          stderr: []
      6:
        keep: '^ '
        expect: &merged
          exit: 0
          stdout: ['   <uuid> - global-management', '   db (Datacenters: dc1, dc2)',
            '   web (Datacenters: all)', '   api (Datacenters: all)', '   n (Datacenter: dc1)']
          stderr: []
      7:
        keep: '^ '
        expect: *merged

- what: Commands warn when ACLs have filtered a list
  why: A short list must not look complete
  cases:
    clt-kv:
      7:
        expect:
          exit: 0
          stdout: ['${p}/a:x']
          stderr: [Warning! ACLs hide results that the token is not allowed to read.]
      8:
        expect:
          exit: 0
          stdout: ['${p}/']
          stderr: [Warning! ACLs hide results that the token is not allowed to read.]
      9:
        expect:
          exit: 0
          stdout: []
          stderr: ['Warning! ACLs may hide results, because the request has no token.']
      10:
        expect:
          exit: 0
          stdout: []
          stderr: ['Warning! ACLs may hide results, because the request has no token.']
    clt-lists:
      2:
        expect:
          exit: 2
          stdout: []
          stderr: ['Warning! ACLs may hide results, because the request has no token.']
      4:
        expect:
          exit: 0
          stdout: []
          stderr: ['Warning! ACLs may hide results, because the request has no token.', No nodes match
              the given query - try expanding your search.]
      5:
        expect:
          exit: 0
          stdout: []
          stderr: ['Warning! ACLs may hide results, because the request has no token.', No services match
              the given query - try expanding your search.]
    clt-agent:
      12:
        expect:
          exit: 1
          stdout: []
          stderr: ['Warning! ACLs may hide results, because the request has no token.', Could not find
              a coordinate for node "a"]
    clt-services:
      9:
        expect:
          exit: 0
          stdout: []
          stderr: ['Warning! ACLs may hide results, because the request has no token.']
    clt-lock:
      10:
        expect:
          exit: 0
          stdout: ['{}']
          stderr: [Warning! ACLs hide results that the token is not allowed to read.,
              'The watch needs a token with service:read on all its data.']

- what: '`kv export` fails unless the token may read everything under the prefix, or `-partial` is given'
  why: An incomplete backup must not look good
  cases:
    clt-kv:
      11:
        expect:
          exit: 1
          stdout: []
          stderr: ['Error! Nothing was exported: ACLs may hide results, because the request has no token;
              use a token that may read the whole prefix, or -partial']

- what: '`kv import` checks all keys before it writes one, and its error says what was written'
  why: Half an import is hard to undo
  cases:
    clt-kv:
      14:
        expect:
          exit: 1
          stdout: []
          stderr: ['Error! Failed writing data for key x: Unexpected response code: 403 (Permission denied);
              nothing was written']

- what: '`snapshot inspect` also prints the space that each type of data takes'
  why: Today's Consul does; the first five lines are unchanged
  cases:
    cop-snapshot:
      3:
        sub: [['(?s)\nType +Count +Size\n.*KVS.*Total +\S+', TYPES], [(ID|Size|Index|Term)(\s+)\S+, \1 X]]
        expect:
          exit: 0
          stdout: [ID X, Size X, Index X, Term X, Version      1, TYPES]
          stderr: []

- what: '`kv put` refuses invalid base64, `-modify-index` without `-cas`, and several of `-cas`, `-acquire`
    and `-release`'
  why: It would report success for another write than the requested one
  cases:
    ckv-cas:
      7:
        expect:
          exit: 1
          stdout: []
          stderr: [Cannot specify -modify-index without -cas!]
    ckv-acquire-release:
      7:
        expect:
          exit: 1
          stdout: []
          stderr: ['Cannot specify more than one of -cas, -acquire and -release!']

- what: 'These commands fail: `exec` that no node ran, `services deregister` of an unknown id, `services
    register` of files without services, `catalog datacenters` after an error, and an incomplete `debug`'
  why: Exit status 0 means that the work was done
  cases:
    cop-exec:
      2:
        expect:
          exit: 2
          stdout: [0 / 0 node(s) completed / acknowledged]
          stderr: ['No node ran the command: none matches, or all have disable_remote_exec.']
    csv-bad:
      4:
        expect:
          exit: 1
          stdout: []
          stderr: ['Error! This agent has no service with the ID: ${p}-none']

- what: The commands that delete an ACL object, a configuration entry or a gossip key fail if it does not exist
  why: A token that is given by its secret, or mistyped, would seem revoked
  cases:
    cla-policy:
      9:
        expect:
          exit: 1
          stdout: []
          stderr: ['Error! Nothing was deleted: no policy has this ID; see `PROGRAM acl policy list`']

- what: New ACL rules with an unknown word are refused
  why: A misspelled `deny` rule would deny nothing
  cases:
    ar-unknown:
      1:
        save: {}
        expect: {status: 400, text: 'Invalid ACL rules: unknown word "nope"; did you mean node?'}

- what: The flag `-token` beats `CONSUL_HTTP_TOKEN_FILE`
  why: A flag beats a variable, as in today's Consul
  cases:
    clt-first:
      11:
        expect: {exit: 0, stdout: [x], stderr: []}

- what: A wrong flag or a missing argument gets one line, which says what to write and where the help is, instead of the help
  why: The help pushes the mistake off the screen
  cases:
    cla-policy-json:
      5:
        expect:
          exit: 1
          stdout: []
          stderr: ["Missing require '-name' flag; see PROGRAM acl policy create -h"]
    cla-token-json:
      6:
        expect:
          exit: 1
          stdout: []
          stderr: ['invalid value "x" for flag -expires-ttl: use a number with a unit, such as 30s, 5m or 2h; see PROGRAM acl token create -h']
    cla-role:
      12:
        expect:
          exit: 1
          stdout: []
          stderr: ["Missing require '-name' flag; see PROGRAM acl role create -h"]
    cla-auth-method:
      6:
        expect:
          exit: 1
          stdout: []
          stderr: ["Missing required '-name' flag; see PROGRAM acl auth-method create -h"]
    cla-binding-rule:
      7:
        expect:
          exit: 1
          stdout: []
          stderr: ["Missing required '-method' flag; see PROGRAM acl binding-rule create -h"]
    cmb-rtt:
      3:
        expect:
          exit: 1
          stdout: []
          stderr: ['One or two node names must be specified; see PROGRAM rtt -h']
      4:
        expect:
          exit: 1
          stdout: []
          stderr: ['One or two node names must be specified; see PROGRAM rtt -h']
    cmb-force-leave-unknown:
      2:
        expect:
          exit: 1
          stdout: []
          stderr: ['A single node name must be specified to force leave; see PROGRAM force-leave -h']
    cmb-join-self:
      3:
        expect:
          exit: 1
          stdout: []
          stderr: ['At least one address to join must be specified; see PROGRAM join -h']
    cop-event:
      3:
        expect:
          exit: 1
          stdout: []
          stderr: ['Event name must be specified; see PROGRAM event -h']
    cop-event-extra:
      1:
        expect:
          exit: 1
          stdout: []
          stderr: ['Too many command line arguments; see PROGRAM event -h']
    cop-exec:
      3:
        expect:
          exit: 1
          stdout: []
          stderr: ['Must specify a command to execute; see PROGRAM exec -h']
    cop-watch-bad:
      1:
        expect:
          exit: 1
          stdout: []
          stderr: ['Watch type must be specified; see PROGRAM watch -h']
    cop-keyring:
      2:
        expect:
          exit: 1
          stdout: []
          stderr: ['One of -list, -list-primary, -install, -use and -remove is required; see PROGRAM keyring -h']

- what: A failed read of `kv` or `lock` prints the explanation after the status
  why: The status alone hides the cause
  cases:
    clt-ways:
      3:
        expect: {exit: 1, stdout: [], stderr: ['Error querying PROGRAM agent: Unexpected response code: 403 (Permission denied)']}
    clt-first:
      4:
        expect: {exit: 1, stdout: [], stderr: ['Error querying PROGRAM agent: Unexpected response code: 403 (Permission denied)']}
      6:
        expect: {exit: 1, stdout: [], stderr: ['Error querying PROGRAM agent: Unexpected response code: 403 (Permission denied)']}
      9:
        expect: {exit: 1, stdout: [], stderr: ['Error querying PROGRAM agent: Unexpected response code: 403 (Permission denied)']}
      10:
        expect: {exit: 1, stdout: [], stderr: ['Error querying PROGRAM agent: Unexpected response code: 403 (Permission denied)']}
    clt-lock:
      7:
        expect: {exit: 1, stdout: [], stderr: ['Lock acquisition failed: failed to read lock: Unexpected response code: 403 (Permission denied)']}
    clt-http-addr:
      5:
        expect: {exit: 1, stdout: [], stderr: ['Error querying PROGRAM agent: Unexpected response code: 500 (No path to datacenter)']}
    ckv-stale-dc:
      4:
        expect: {exit: 1, stdout: [], stderr: ['Error querying PROGRAM agent: Unexpected response code: 500 (No path to datacenter)']}
