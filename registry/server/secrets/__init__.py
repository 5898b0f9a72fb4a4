"""The secrets of releases: the leader encrypts them before it proposes a release, and the server
that answers a read decrypts them for tokens with the permission `read-secret`.

Start at `keeper`. `encryption` has the cryptography, and `key_file` the built-in key service.
`census` finds the keys that a state needs, and `decryption_checks` asks the servers whether they
have them.
"""
