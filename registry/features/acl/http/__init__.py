"""The endpoints under `/v1/acl`.

They parse requests and format responses. The servers check the permissions.
"""
