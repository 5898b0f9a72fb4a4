"""The names of all commands and groups.

The module of a command is imported when the command runs, so `registry kv get` does not import the
agent, and a help text needs only this table.
"""

import sys
from collections.abc import Container, Sequence
from importlib import import_module

from registry.cli.command import DEFINED, PROGRAM, CommandError, CommandSpec

#: Command -> (module, summary). In a name with several words, the first words are groups. A module
#: is in `registry.cli.commands`, unless its name starts with another package of `registry.cli`.
COMMANDS = {
    "acl auth-method create": ("acl.auth_methods", "Create an auth method"),
    "acl auth-method delete": ("acl.auth_methods", "Delete an auth method"),
    "acl auth-method list": ("acl.auth_methods", "List auth methods"),
    "acl auth-method read": ("acl.auth_methods", "Show an auth method"),
    "acl auth-method update": ("acl.auth_methods", "Change an auth method"),
    "acl binding-rule create": ("acl.binding_rules", "Create a binding rule"),
    "acl binding-rule delete": ("acl.binding_rules", "Delete a binding rule"),
    "acl binding-rule list": ("acl.binding_rules", "List binding rules"),
    "acl binding-rule read": ("acl.binding_rules", "Show a binding rule"),
    "acl binding-rule update": ("acl.binding_rules", "Change a binding rule"),
    "acl bootstrap": ("acl.tokens", "Create the first token"),
    "acl explain": ("acl.explain", "Explain what a token is allowed to do, and why"),
    "acl policy create": ("acl.policies", "Create a policy"),
    "acl policy delete": ("acl.policies", "Delete a policy"),
    "acl policy list": ("acl.policies", "List policies"),
    "acl policy read": ("acl.policies", "Show a policy"),
    "acl policy update": ("acl.policies", "Change a policy"),
    "acl role create": ("acl.roles", "Create a role"),
    "acl role delete": ("acl.roles", "Delete a role"),
    "acl role list": ("acl.roles", "List roles"),
    "acl role read": ("acl.roles", "Show a role"),
    "acl role update": ("acl.roles", "Change a role"),
    "acl set-agent-token": ("acl.tokens", "Set one of an agent's tokens"),
    "acl suggest": ("acl.explain", "Suggest a minimal policy from a token's usage"),
    "acl templated-policy list": ("acl.templates", "List templated policies"),
    "acl templated-policy preview": ("acl.templates", "Show the rules of a templated policy"),
    "acl templated-policy read": ("acl.templates", "Show a templated policy"),
    "acl token clone": ("acl.tokens", "Copy a token"),
    "acl token create": ("acl.tokens", "Create a token"),
    "acl token delete": ("acl.tokens", "Delete a token"),
    "acl token ensure": ("acl.ensure", "Create or replace the tokens listed in a file"),
    "acl token list": ("acl.tokens", "List tokens"),
    "acl token read": ("acl.tokens", "Show a token"),
    "acl token update": ("acl.tokens", "Change a token"),
    "acl translate-rules": ("acl.policies", "Convert the rules of a legacy token"),
    "agent": ("agent", "Run an agent"),
    "appconfig exec": (
        "appconfig.commands",
        "Run a program with a configuration as its environment",
    ),
    "appconfig render": ("appconfig.commands", "Print the configuration of an application"),
    "catalog datacenters": ("catalog", "List datacenters"),
    "catalog nodes": ("catalog", "List nodes"),
    "catalog services": ("catalog", "List services"),
    "config delete": ("config_entries", "Delete a configuration entry"),
    "config list": ("config_entries", "List the configuration entries of a kind"),
    "config read": ("config_entries", "Show a configuration entry"),
    "config write": ("config_entries", "Create or replace a configuration entry"),
    "debug": ("debug", "Collect information for troubleshooting"),
    "docs": ("docs", "Read the documentation"),
    "drain": ("on_call.drain_and_weight", "Take instances out of service, or list all that is out"),
    "event": ("event", "Send a user event"),
    "exec": ("remote_exec", "Run a command on many nodes"),
    "force-leave": ("cluster", "Mark a failed member as left"),
    "health": ("on_call.health", "Show the health of all services, or of one"),
    "info": ("cluster", "Show agent statistics"),
    "init": ("init.command", "Write a secure configuration for a new cluster"),
    "join": ("cluster", "Tell an agent to join a cluster"),
    "keygen": ("local", "Generate a gossip encryption key"),
    "keyring": ("keyring", "Manage gossip encryption keys"),
    "kv delete": ("kv", "Delete a key or a prefix"),
    "kv export": ("kv", "Print a prefix as JSON"),
    "kv get": ("kv", "Read keys"),
    "kv history": ("kv_versions", "List the versions of a key or a prefix"),
    "kv import": ("kv_import", "Import the output of kv export"),
    "kv purge": ("kv_versions", "Erase the earlier values of a key or a prefix"),
    "kv put": ("kv", "Write a key"),
    "kv rollback": ("kv_versions", "Restore earlier values of a key or a prefix"),
    "leave": ("cluster", "Make an agent leave gracefully"),
    "lock": ("lock", "Run a program while holding a lock"),
    "login": ("acl.login", "Exchange a bearer token for an ACL token"),
    "logout": ("acl.login", "Destroy a token created by login"),
    "maint": ("maint", "Show or change maintenance mode"),
    "members": ("cluster", "List the members of the cluster"),
    "monitor": ("cluster", "Stream an agent's log"),
    "operator autopilot get-config": ("operator", "Show the autopilot settings"),
    "operator autopilot set-config": ("operator", "Change the autopilot settings"),
    "operator autopilot state": ("operator", "Show the health and the role of each server"),
    "operator compare": ("on_call.comparison", "Check that all servers have the same state"),
    "operator finish-upgrade": ("operator", "Finish an upgrade, which rules out a downgrade"),
    "operator migrate": ("operator", "Move the log to PostgreSQL, etcd or Raft"),
    "operator ok-to-stop": ("operator", "Check whether an agent can safely be stopped"),
    "operator raft list-peers": ("operator", "List the servers in the Raft configuration"),
    "operator raft remove-peer": ("operator", "Remove a server from the Raft configuration"),
    "operator raft transfer-leader": ("operator", "Make another server the leader"),
    "operator take-over": ("operator", "Make a server take over the log in PostgreSQL or etcd"),
    "operator usage instances": ("usage", "Count nodes, services and instances"),
    "plugins check": ("plugins", "Test plugins without an agent"),
    "plugins info": ("plugins", "Show details of a plugin"),
    "plugins list": ("plugins", "List an agent's plugins"),
    "plugins new": ("new_plugin", "Create a new plugin package"),
    "release apply": ("release.apply", "Write a directory of configuration as one release"),
    "release approve": ("release.rollouts", "Approve somebody else's release"),
    "release check": ("release.check", "Check a directory of configuration without an agent"),
    "release diff": ("release.status_and_history", "Show what a release changes"),
    "release export": ("release.status_and_history", "Write a release into a directory"),
    "release import": ("release.import_kv", "Write a tree of keys as a directory of configuration"),
    "release init": ("release.apply", "Propose a manifest for a directory of configuration"),
    "release list": ("release.status_and_history", "List releases"),
    "release pause": ("release.rollouts", "Pause a rollout"),
    "release plan": ("release.apply", "Show what a directory of configuration would change"),
    "release promote": ("release.rollouts", "End a rollout by releasing to all instances now"),
    "release purge": ("release.status_and_history", "Erase the files of stored releases"),
    "release remove": ("release.apply", "Stop serving a repository"),
    "release resume": ("release.apply", "Continue a paused rollout, or release waiting files"),
    "release rollback": ("release.rollback", "Take the last release of an application back"),
    "release set": ("release.apply", "Release an override or a secret"),
    "release show": ("release.status_and_history", "Show a release"),
    "release status": (
        "release.status_and_history",
        "Show the releases of applications and instances",
    ),
    "release unset": ("release.apply", "Drop an override or a secret"),
    "release wait": ("release.rollouts", "Wait for the rollouts of a release"),
    "reload": ("cluster", "Reload an agent's configuration"),
    "rotate ca": ("rotate.authority", "Replace the certificate authority and its certificates"),
    "rotate certificates": ("rotate.renewal", "Renew the certificates, also expired ones"),
    "rotate gossip": ("rotate.gossip", "Replace the gossip key"),
    "rotate secrets": ("rotate.secrets", "Replace the key that encrypts secrets"),
    "rtt": ("rtt", "Estimate the round-trip time between two nodes"),
    "services deregister": ("services", "Deregister services from the agent"),
    "services register": ("services", "Register services with the agent"),
    "snapshot decode": ("snapshot_content", "Print the content of a snapshot file as JSON"),
    "snapshot inspect": ("snapshot_content", "Verify and describe a snapshot file"),
    "snapshot restore": ("snapshot", "Replace the state with a snapshot file"),
    "snapshot save": ("snapshot", "Save the state to a file"),
    "status": ("on_call.status", "Show the leader, the servers and what is failing"),
    "template": ("template.command", "Render templates into files, and keep them current"),
    "timeline": ("on_call.timeline", "Show what changed, when and by whom"),
    "tls ca create": ("tls.create", "Create a certificate authority"),
    "tls cert create": ("tls.create", "Create a certificate for an agent or a client"),
    "undrain": ("on_call.drain_and_weight", "End a drain"),
    "validate": ("validate", "Check configuration files"),
    "version": ("local", "Show the version"),
    "watch": ("watch", "Print a view once, or run a program on each change"),
    "watches": ("watch", "List an agent's watches, with their last run and result"),
    "weight": ("on_call.drain_and_weight", "Set the weight of instances, or list the weights"),
    "why": ("on_call.why", "Explain why an instance is or is not in DNS and health results"),
}

GROUPS = {
    "acl": "Manage access control",
    "acl auth-method": "Manage the methods that verify logins",
    "acl binding-rule": "Manage the rules that give permissions to logins",
    "acl policy": "Manage policies",
    "acl role": "Manage roles",
    "acl templated-policy": "Show the built-in policy templates",
    "acl token": "Manage tokens",
    "appconfig": "Use the merged configuration of an application",
    "catalog": "Query the catalog",
    "config": "Work with Consul's configuration entries (for applications, see release)",
    "kv": "Work with the key-value store",
    "operator": "Manage the servers of a cluster",
    "operator autopilot": "Show or change the autopilot settings",
    "operator raft": "Show or change the Raft configuration",
    "operator usage": "Count what is registered",
    "plugins": "Show, test and create plugins",
    "release": "Release the configuration of applications",
    "rotate": "Replace the keys of a running cluster",
    "services": "Work with an agent's services",
    "snapshot": "Save, inspect and restore the state of the servers",
    "tls": "Create certificates",
    "tls ca": "Create certificate authorities",
    "tls cert": "Create certificates signed by a CA",
}

#: The commands that a group's help lists first, in the order in which a user needs them.
EVERYDAY = {"release": ("check", "plan", "apply", "status", "wait", "set", "rollback")}

#: Commands and groups that need an agent's own code, prepare its host, or supervise programs.
NOT_ON_WINDOWS = (
    "agent",
    "appconfig exec",
    "init",
    "lock",
    "plugins check",
    "rotate",
    "snapshot decode",
    "snapshot inspect",
    "validate",
)

#: Groups of commands that come with another package.
PACKAGES = {"from-consul": "registry-consul-move", "to-consul": "registry-consul-move"}

#: The largest number of words in the name of a command or group.
NAME_WORDS_MAX = 3


def longest_name(words: Sequence[str], names: Container[str]) -> str:
    """The longest of these names that the words start with, or ""."""
    for length in range(NAME_WORDS_MAX, 0, -1):
        name = " ".join(words[:length])
        if name in names:
            return name
    return ""


def load(name: str) -> CommandSpec:
    """Import the module of a command and return the command. Raises `CommandError`."""
    if sys.platform == "win32" and longest_name(name.split(), NOT_ON_WINDOWS):
        raise CommandError(f"{PROGRAM} {name} is not supported on Windows: use WSL or a container.")
    module = COMMANDS[name][0]
    import_module(f"registry.cli.{module}" if "." in module else f"registry.cli.commands.{module}")
    return DEFINED[name]
