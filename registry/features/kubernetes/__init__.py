"""The type of auth methods `kubernetes`: logins with the token of a service account."""
