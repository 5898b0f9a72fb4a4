"""The endpoints under `/v1/acl`. They read and show values; the servers decide about
permissions."""
