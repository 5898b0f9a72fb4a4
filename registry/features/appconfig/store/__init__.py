"""What the config server keeps in the replicated state, and who may use it.

revisions   all that configures one application at one time. Pure. Start here
objects     files, documents, revisions and secrets, each stored once
releases    the stored releases, and the current revision of each application
secrets     reads of secrets, and their encryption with a new key
reports     what each instance says that it runs
rights      the permissions
"""
