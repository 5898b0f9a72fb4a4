"""What the config server keeps in the replicated state, and who may use it.

revisions     all that configures one application at one time. Pure. Start here
objects       files, documents, trees, revisions and secrets, each stored once
repositories  the repositories, their heads, and the names that they claim
current       what each application is served
releases      the stored releases
secrets       reads of secrets
reports       what each instance says that it runs
rights        the permissions
"""
