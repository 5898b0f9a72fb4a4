"""Replay recorded command lines against a registry's command-line client.

    python -m conformance.replay_cli --cli registry --url http://127.0.0.1:8500

Every case in cli/<area>.yaml is a list of steps: command lines with the exit
status, standard output and standard error that are expected (see README.md).
The last line printed is always `N passed, N failed`.
"""

import argparse
import copy
import difflib
import json
import multiprocessing
import os
import random
import re
import shlex
import signal
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from conformance import departures, forked, replay

HERE = os.path.dirname(os.path.abspath(__file__))


class Client(replay.Agent):
    """A second agent, not a server, for join, leave and force-leave."""

    def __init__(self, template, name):
        super().__init__(template, node_name=name, extra={"leave_on_terminate": False})

    def is_ready(self, name, may_read):
        return self.get("/v1/agent/self").status == 200


class Result:
    def __init__(self, code, out, err, took):
        self.code, self.out, self.err, self.took = code, out, err, took


# Identifiers and times by shape; and the wording of one JSON, number, base64,
# gzip or regular-expression parser, or of the system, which means nothing here.
DEFAULT_SUBS = [
    (replay.UUID_RE, "<uuid>"),
    (replay.TIME_RE, "<time>"),
    (r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d(\.\d+)? [+-]\d{4} [A-Z+-]\S*", "<time>"),
    (
        r"(?m)(invalid character|illegal base64 data|error parsing regexp|gzip:|strconv\.).*$",
        "<parser text>",
    ),
    (r"(?mi)(\[Errno 2\] )?(open \S+: )?no such file( or directory)?(: .*)?$", "<no such file>"),
]


class CliRun:
    def __init__(self, runner, area, case):
        self.runner, self.area, self.case = runner, area, case
        self.ctx = replay.Vars(runner.globals)
        self.ctx["p"] = f"{case['name']}-{runner.run_id}"
        self.dir = tempfile.TemporaryDirectory(prefix="conformance-")
        self.ctx["dir"] = self.dir.name
        self.ctx["d"] = "$"
        self.background, self.clients = {}, {}

    # -- running commands

    def environment(self, step):
        env = dict(os.environ)
        for name in list(env):
            if name.startswith(("CONSUL_", "REGISTRY_")):
                del env[name]
        for name in self.runner.addr_env:
            env[name] = self.runner.address
        if "token" in step:
            env["CONSUL_HTTP_TOKEN"] = replay.fill(str(step["token"]), self.ctx)
        for name, value in (step.get("env") or {}).items():
            env[name] = replay.fill(str(value), self.ctx)
        return env

    def argv(self, step):
        return self.runner.cli + [replay.fill(a, self.ctx) for a in shlex.split(step["cmd"])]

    def spawn(self, step):
        for name, text in (step.get("files") or {}).items():
            path = os.path.join(self.dir.name, name)
            os.makedirs(os.path.dirname(path), exist_ok=True)
            with open(path, "w") as f:
                f.write(
                    text
                    if isinstance(text, str) and step.get("literal")
                    else replay.fill(text, self.ctx)
                    if isinstance(text, str)
                    else json.dumps(replay.fill_deep(text, self.ctx))
                )
        folder = tempfile.mkdtemp(dir=self.runner.scratch.name)
        files = [os.path.join(folder, name) for name in ("stdin", "stdout", "stderr")]
        Path(files[0]).write_bytes(replay.fill(str(step.get("stdin", "")), self.ctx).encode())
        return forked.Process(self.argv(step), self.dir.name, self.environment(step), files)

    def result(self, step, background=None):
        """Wait for the end of a background process, or else run the step's command."""
        started = time.monotonic()
        process = background or self.spawn(step)
        timeout = step.get("timeout", 15 if background else 30)
        code = process.wait(timeout)
        process.kill()
        out, err = (Path(x).read_bytes().decode("utf-8", "replace") for x in process.files[1:])
        if code is None:
            raise replay.Failure(
                f"the command did not end within {timeout} s; "
                f"output so far {replay.brief(out + err)!r}"
            )
        return Result(code, out, err, time.monotonic() - started)

    # -- making output comparable

    def plain(self, text, step, stream="stdout"):
        text = departures.as_recorded(text.encode()).decode()
        for value, name in sorted(
            (
                (v, k)
                for k, v in self.ctx.items()
                if isinstance(v, str) and len(v) >= 4 and k not in ("d", "dc", "address", "leader")
            ),
            key=lambda x: -len(x[0]),
        ):
            text = text.replace(value, "${" + name + "}")
        for pattern, token in [*(step.get("sub") or []), *DEFAULT_SUBS]:
            text = re.sub(pattern, token, text)
        for name in self.runner.program_names:
            text = re.sub(
                rf"(?<![\w./-]){re.escape(name)}(?![\w/-]|\.[a-z])", "PROGRAM", text, flags=re.I
            )
        lines = [line.rstrip() for line in text.split("\n")]
        for i, line in enumerate(lines):  # help texts are each program's own
            if line.lower().startswith("usage:"):
                lines = [*lines[:i], "<usage>"]
                break
        if "keep" in step and stream == "stdout":
            lines = [x for x in lines if re.search(step["keep"], x)]
        if step.get("table"):
            lines = [" | ".join(re.split(r"\s{2,}", x.strip())) for x in lines]
        if step.get("sorted"):
            lines = sorted(lines)
        while lines and lines[-1] == "":
            lines.pop()
        return lines

    def compare(self, step, result):
        expect = step.get("expect") or {}
        out = []
        if "exit" in expect and result.code != expect["exit"]:
            out.append(f"exit status: expected {expect['exit']}, got {result.code}")
        for stream, text in (("stdout", result.out), ("stderr", result.err)):
            if stream not in expect:
                continue
            want, got = expect[stream], self.plain(text, step, stream)
            if want != got:
                out.append(f"{stream} differs (- expected, + got):")
                out += ["    " + x for x in difflib.ndiff(want, got) if not x.startswith("?")]
        return out

    def save(self, step, result):
        for name, pattern in (step.get("save") or {}).items():
            m = re.search(pattern, result.out + result.err)
            if not m:
                raise replay.Failure(f"cannot save ${{{name}}}: {pattern!r} is not in the output")
            self.ctx[name] = m.group(1)

    # -- steps

    def run(self):
        problems = []
        try:
            for number, step in enumerate(self.case["steps"]):
                try:
                    found = self.step(step)
                except replay.Failure as error:
                    found = [str(error)]
                except Exception as error:
                    found = [f"{type(error).__name__}: {error}"]
                if found:
                    what = (
                        step.get("cmd")
                        or step.get("http")
                        or next(f"{k} {v}" for k, v in step.items() if k != "expect")
                    )
                    problems = [f"step {number + 1} ({what})"] + ["    " + x for x in found]
                    break
        finally:
            for process in self.background.values():
                process.kill()
            for step in self.case.get("cleanup") or []:
                try:
                    if isinstance(step, str):
                        step = {"http": step}
                    self.step(step)
                except Exception:
                    pass
            for client in self.clients.values():
                client.stop()
            replay.revoke(self.runner, self.ctx)
            self.dir.cleanup()
        return problems

    def step(self, step):
        if "sleep" in step:
            time.sleep(step["sleep"])
            return []
        if "grant" in step:
            return replay.grant(self.runner, self.ctx, step["grant"])
        if "http" in step:
            shadow = replay.CaseRun.__new__(replay.CaseRun)
            shadow.runner, shadow.ctx = self.runner, self.ctx
            resp = replay.CaseRun.send(
                shadow, {"token": self.runner.token, **step, "do": step["http"]}
            )
            replay.save_vars({"save": step.get("save_http") or {}}, resp, self.ctx)
            if resp.status != step.get("status", 200) and not step.get("any_status"):
                return [
                    f"status {resp.status}: {replay.brief(resp.plain.decode('utf-8', 'replace'))}"
                ]
            return []
        if "client" in step:
            name = step["client"]
            client = Client(self.runner.client_agent, replay.fill("${p}-" + name, self.ctx))
            self.clients[name] = client
            self.ctx[name + "_node"] = replay.fill("${p}-" + name, self.ctx)
            self.ctx[name + "_serf"] = f"127.0.0.1:{client.ports['serf_port']}"
            self.ctx[name + "_http"] = f"127.0.0.1:{client.ports['http_port']}"
            return []
        if "kill" in step:
            self.clients[step["kill"]].process.kill()
            return []
        if "ended" in step:
            code = self.clients[step["ended"]].process.wait(15)
            return ["the second agent did not end"] if code is None else []
        if "start" in step:
            self.background[step["start"]] = self.spawn(step)
            return []
        if "stop" in step or "finish" in step:
            process = self.background[step.get("stop") or step["finish"]]
            if "stop" in step:
                wait_for_lines(process, self.recorded_lines(step["stop"]))
                process.send_signal(getattr(signal, step.get("signal", "SIGINT")))
            return self.judge(step, self.result(step, process))
        if "running" in step:
            process = self.background[step["running"]]
            wait_for_lines(process, min(1, self.recorded_lines(step["running"])))
            code = process.wait(0)
            return [] if code is None else ["the command ended before it should have"]
        if "eventually" in step:
            limit = time.monotonic() + step["eventually"]
            while True:
                result = self.result(step)
                if re.search(replay.fill_re(step["until"], self.ctx), result.out + result.err):
                    return self.judge(step, result)
                if time.monotonic() > limit:
                    return [
                        f"did not settle within {step['eventually']} s: {replay.brief(result.out + result.err)}"
                    ]
                time.sleep(0.3)
        return self.judge(step, self.result(step))

    def recorded_lines(self, name):
        """Count the lines that a background command must have printed when the case stops it."""
        stops = (step for step in self.case["steps"] if step.get("stop") == name)
        return sum(len(step["expect"].get("stdout", ())) for step in stops)

    def judge(self, step, result):
        took = step.get("took") or {}
        if "min" in took and result.took < took["min"]:
            return [f"ended after {result.took:.2f} s, expected no earlier than {took['min']} s"]
        problems = self.compare(step, result)
        if not problems:
            self.save(step, result)
        return problems


def wait_for_lines(process, count):
    """Let a background command catch up: on a busy machine, a recorded sleep is too short.

    If the lines do not come, the comparison of the output reports that.
    """
    output, limit = Path(process.files[1]), time.monotonic() + 15
    while len(output.read_bytes().splitlines()) < count and time.monotonic() < limit:
        time.sleep(0.05)


def on_own_server(args, runner, extra, area, case):
    """Run a case that changes what others rely on, on a server started for it."""
    agent = replay.Agent(args.agent, extra=extra)
    try:
        own = copy.copy(runner)
        own.url, own.address, own.token = agent.url, agent.url.split("//", 1)[1], agent.token
        return CliRun(own, area, case).run()
    finally:
        agent.stop()


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--cli", required=True, help="the command to run, such as 'registry'")
    parser.add_argument(
        "--program",
        action="append",
        default=[],
        help="a name the program calls itself by in its texts "
        "(default: the command's file name); it is compared as PROGRAM",
    )
    parser.add_argument(
        "--addr-env",
        action="append",
        default=["CONSUL_HTTP_ADDR"],
        help="environment variable that tells the client the server's host:port",
    )
    parser.add_argument("--url", default="http://127.0.0.1:8500")
    parser.add_argument("--agent", help="start this server for the run instead (as for replay.py)")
    parser.add_argument(
        "--client-agent",
        help="command template of an agent that is no server; without it the cases "
        "that need one are left out",
    )
    parser.add_argument("--cases", default=os.path.join(HERE, "cli"))
    parser.add_argument("--area", action="append")
    parser.add_argument("--case", action="append")
    parser.add_argument("--jobs", type=int, default=4)
    parser.add_argument("--shuffle", action="store_true")
    parser.add_argument("--seed", type=int)
    parser.add_argument("--list", action="store_true")
    parser.add_argument("-v", "--verbose", action="store_true")
    args = parser.parse_args()

    areas = replay.load(args.cases, args.area, args.case)
    jobs = [(a, c) for a in areas for c in a["_cases"]]
    if args.list:
        for a, c in jobs:
            print(f"{a['area']:12} {c['name']:36} {c.get('doc', '')}")
        return 0
    # Only what all commands share, so that a command still fails if it forgets an import.
    multiprocessing.set_forkserver_preload(
        ["conformance.replay", "registry.cli.main", "registry.client"]
    )
    extra = replay.load_set(args.cases)
    agent = replay.Agent(args.agent, extra=extra) if args.agent else None
    began, passed, failed, left_out = time.monotonic(), {}, {}, []
    try:
        runner = replay.Runner(agent.url if agent else args.url, token=replay.master_token(extra))
        runner.cli = shlex.split(args.cli)
        runner.client_agent = args.client_agent
        runner.addr_env = args.addr_env
        runner.address = runner.url.split("//", 1)[1]
        runner.program_names = ["consul", *(args.program or [os.path.basename(runner.cli[-1])])]
        if agent:
            runner.globals["serf_addr"] = f"127.0.0.1:{agent.ports['serf_port']}"
            runner.globals["server_addr"] = f"127.0.0.1:{agent.ports['server_port']}"
        else:
            try:
                me = replay.request(
                    runner.url,
                    "GET",
                    "/v1/agent/self",
                    headers={"X-Consul-Token": runner.token} if runner.token else {},
                ).json()["Member"]
                runner.globals["serf_addr"] = f"{me['Addr']}:{me['Port']}"
                runner.globals["server_addr"] = f"{me['Addr']}:{me['Tags']['port']}"
            except Exception:
                pass
        seed = args.seed if args.seed is not None else random.randrange(10**6)
        if args.shuffle:
            random.Random(seed).shuffle(jobs)
        lock = threading.Lock()

        def one(job):
            area, case = job
            if (any("client" in s for s in case["steps"]) and not args.client_agent) or (
                "server" in case and not args.agent
            ):
                with lock:
                    left_out.append(case["name"])
                return
            t0 = time.monotonic()
            if "server" in case:
                problems = on_own_server(args, runner, {**extra, **case["server"]}, area, case)
            else:
                problems = CliRun(runner, area, case).run()
            with lock:
                (failed if problems else passed).setdefault(area["area"], []).append(case["name"])
                if problems:
                    print(f"FAIL {area['area']}/{case['name']} - {case.get('doc', '')}")
                    for line in problems:
                        print("  " + line)
                elif args.verbose:
                    print(f"ok   {area['area']}/{case['name']} ({time.monotonic() - t0:.2f} s)")
                sys.stdout.flush()

        together = [j for j in jobs if not j[1].get("serial")]
        alone = [j for j in jobs if j[1].get("serial")]
        if args.shuffle:
            together.sort(key=lambda j: j[1].get("seconds", 0) < 20)
        else:
            together.sort(key=lambda j: -j[1].get("seconds", 0))
        with ThreadPoolExecutor(max(1, args.jobs)) as pool:
            list(pool.map(one, together))
        for job in alone:
            one(job)
    finally:
        if agent:
            agent.stop()
    print()
    for area in areas:
        good, bad = len(passed.get(area["area"], [])), len(failed.get(area["area"], []))
        if good + bad:
            print(
                f"{area['area']:12}  {good}/{good + bad}"
                + ("" if not bad else "   failed: " + " ".join(sorted(failed[area["area"]])))
            )
    if left_out:
        print(f"left out (no --client-agent or --agent): {' '.join(sorted(left_out))}")
    print(f"{time.monotonic() - began:.1f} s" + (f", order seed {seed}" if args.shuffle else ""))
    n_bad = sum(map(len, failed.values()))
    print(f"{sum(map(len, passed.values()))} passed, {n_bad} failed")
    return 1 if n_bad else 0


if __name__ == "__main__":
    sys.exit(main())
