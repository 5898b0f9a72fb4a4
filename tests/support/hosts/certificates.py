"""Certificates for the programs beside the cluster, from the authority of `registry init`."""

from support.hosts.installation import Installation
from support.hosts.lab import Host


def serve_as(hosts: Installation, host: Host) -> None:
    """Give a host `cert.pem`, `key.pem` and `ca.pem` for its name, in `/etc/tls`."""
    hosts.desk.run(f"""mkdir tls-{host.name}; cd tls-{host.name}
        cp ../registry-cluster/admin/consul-agent-ca.pem ca.pem
        registry tls cert create -client -additional-dnsname={host.name} \\
            -ca=ca.pem -key=../registry-cluster/admin/consul-agent-ca-key.pem
        mv *-0.pem cert.pem; mv *-0-key.pem key.pem
        scp -r . root@{host.name}:/etc/tls""")
    host.run("chmod -R a+rX /etc/tls")
