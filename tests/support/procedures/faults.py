"""Faults that end by themselves, and mistakes that last until the operator corrects them."""

import shutil

from registry.cli.commands.local import new_gossip_key
from registry.cli.init.directory import DNS_TOKEN
from support.procedures.manual import back_up
from support.procedures.site import Mistake, Site


def killed_agent(site: Site) -> None:
    site.stop(host := site.rng.choice(site.hosts), kills=True)
    site.start(host)


def all_killed(site: Site) -> None:
    site.stop(*site.hosts, kills=True)
    site.start(*site.hosts)


def new_leader(site: Site) -> None:
    """The youngest follower leads: its files are the most likely to differ."""
    ids = {each["Node"]: each["ID"] for each in site.peers() if not each["Leader"]}
    youngest = [each.name for each in site.servers if each.name in ids][-1]
    site.repeat(f"operator raft transfer-leader -id={ids[youngest]}")


def emptied_disk(site: Site) -> None:
    site.destroy(host := site.spare(site.any_server()))
    site.start(host)
    site.wait_until_ready(host)
    site.wait_for_voters()


def stopped_server(site: Site) -> None:
    """Not one of more than three: autopilot would remove it, and nothing would fail."""
    if len(site.servers) > 3:
        return
    site.stop(host := site.spare(site.any_server()), kills=True)

    def remedy() -> None:
        if host in site.stopped:
            site.start(host)
            site.wait_until_ready(host)

    site.mistake = Mistake((rf"{host.name}\b", "fail|not |unreachable"), remedy)


def stale_key_file(site: Site) -> None:
    """One server gets the retired keys, or without any, the key of another cluster."""
    host = site.spare(site.any_server())
    keys = (site.admin / "secrets.keys").read_text().splitlines()
    retired = [each for each in keys if each.endswith("# retired")]
    (file := site.files(host) / "secrets.keys").write_text("\n".join(retired) or new_gossip_key())
    site.restart(host)

    def remedy() -> None:
        if host in site.running:
            other = next(each for each in site.servers if each != host)
            shutil.copy(site.files(other) / file.name, file)
            site.repeat("reload", at=host)

    site.mistake = Mistake((rf"{host.name}\b", "secret"), remedy)


def other_acl_policy(site: Site) -> None:
    host = site.spare(site.any_server())
    (file := site.files(host) / "trial.json").write_text('{"acl": {"default_policy": "allow"}}')
    site.restart(host)

    def remedy() -> None:
        if host in site.running:
            file.unlink()
            site.restart(site.spare(host))

    site.mistake = Mistake((rf"{host.name}\b", "default_policy"), remedy)


def lost_token(site: Site, kind: str = "agent") -> None:
    host = site.rng.choice(site.hosts)
    token = site.client(host, site.tokens(host)[kind]).get("/v1/acl/token/self").json()
    site.run(f"acl token delete -id={token['AccessorID']}")
    name = host.name if kind == "agent" else DNS_TOKEN

    def remedy() -> None:
        if kind == "dns" or host in site.hosts:
            site.run(f"init -create-tokens -revive={name}")

    site.mistake = Mistake((rf"{name}\b" if kind == "agent" else "dns", "token"), remedy)


def lost_dns_token(site: Site) -> None:
    lost_token(site, "dns")


def damaged_backup(site: Site) -> None:
    file = site.newest_backup()
    assert file is not None
    content = bytearray(file.read_bytes())
    content[len(content) // 2] ^= 0xFF
    file.write_bytes(site.rng.choice((content, content[:100])))
    site.mistake = Mistake(("backup",), lambda: back_up(site))


FAULTS = (killed_agent, all_killed, new_leader, emptied_disk)
MISTAKES = (
    stopped_server,
    stale_key_file,
    other_acl_policy,
    lost_token,
    lost_dns_token,
    damaged_backup,
)
