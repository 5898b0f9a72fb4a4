"""Replay recorded HTTP conversations against a running registry server.

    python -m conformance.replay --url http://127.0.0.1:8500
    python -m conformance.replay --url http://127.0.0.1:8500 --area kv --case put-get -v
    python -m conformance.replay --agent 'registry agent -dev -config-dir {config_dir}'

Every case in cases/<area>.yaml is a short list of steps (see README.md for the
format).  A mismatch is printed as a readable diff; a table per area follows and
the last line is always `N passed, N failed`.  The exit status is 1 if any
case failed.
"""

import argparse
import base64
import contextlib
import copy
import gzip
import http.client
import http.server
import json
import multiprocessing
import os
import queue
import random
import re
import shlex
import signal
import sys
import tempfile
import threading
import time
import traceback
import urllib.parse
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import ClassVar

import yaml

from conformance import departures, forked
from registry.testing.ports import free_ports

HERE = os.path.dirname(os.path.abspath(__file__))

UUID_RE = r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}"
TIME_RE = r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)"
DURATION_RE = r"-?((\d+(\.\d+)?(h|ms|us|µs|ns|m|s))+|0)"


# --------------------------------------------------------------------------
# Variables


class Vars(dict):
    """Case variables plus the symbolic Raft indexes bound so far."""

    def __init__(self, *args, **kwargs):
        super().__init__(*args, **kwargs)
        self.indexes = {}
        self.made = []  # policies and tokens of `grant` steps, to be deleted at the end

    def fork(self):
        other = Vars(self)
        other.indexes, other.made = dict(self.indexes), self.made
        return other

    def adopt(self, other):
        self.update(other)
        self.indexes = other.indexes


def fill(text, ctx):
    """Replace ${name} in a string; unknown names are an error."""

    def one(m):
        name = m.group(1)
        if name not in ctx:
            raise KeyError(f"variable ${{{name}}} is not set")
        return str(ctx[name])

    return re.sub(r"\$\{([A-Za-z_][A-Za-z0-9_]*)\}", one, text)


def fill_deep(obj, ctx):
    if isinstance(obj, str):
        m = re.fullmatch(r"\$\{([A-Za-z_][A-Za-z0-9_]*)\}", obj)
        if m and m.group(1) in ctx and not isinstance(ctx[m.group(1)], str):
            return ctx[m.group(1)]
        m = re.fullmatch(r"\$int\{([A-Za-z_][A-Za-z0-9_]*)\}", obj)
        if m:
            return int(ctx[m.group(1)])
        return fill(obj, ctx)
    if isinstance(obj, list):
        return [fill_deep(x, ctx) for x in obj]
    if isinstance(obj, dict):
        return {
            fill(k, ctx) if isinstance(k, str) else k: fill_deep(v, ctx) for k, v in obj.items()
        }
    return obj


# --------------------------------------------------------------------------
# Comparing


def brief(value, limit=300):
    text = (
        value if isinstance(value, str) else json.dumps(value, ensure_ascii=False, sort_keys=True)
    )
    return text if len(text) <= limit else text[:limit] + f"... ({len(text)} chars)"


def is_number(value):
    return isinstance(value, (int, float)) and not isinstance(value, bool)


def match_token(token, actual, ctx):
    """Match a `<...>` token.  Returns None when the text is not a token."""
    if not (token.startswith("<") and token.endswith(">")):
        return None
    name, _, arg = token[1:-1].partition(":")
    if name == "any":
        return True
    if name == "uuid":
        return isinstance(actual, str) and re.fullmatch(UUID_RE, actual) is not None
    if name == "time":
        return isinstance(actual, str) and re.fullmatch(TIME_RE, actual) is not None
    if name == "duration":
        return isinstance(actual, str) and re.fullmatch(DURATION_RE, actual) is not None
    if name == "string":
        return isinstance(actual, str)
    if name == "nonempty":
        return bool(actual)
    if name == "int":
        return is_number(actual) and float(actual).is_integer()
    if name == "number":
        return is_number(actual)
    if name == "bool":
        return isinstance(actual, bool)
    if name == "list":
        return isinstance(actual, list)
    if name == "map":
        return isinstance(actual, dict)
    if name == "hex":
        return isinstance(actual, str) and re.fullmatch(r"[0-9a-f]+", actual) is not None
    if name == "re":
        return isinstance(actual, str) and re.fullmatch(fill_re(arg, ctx), actual, re.S) is not None
    if name == "index":
        try:
            number = int(actual)
        except TypeError, ValueError:
            return False
        if isinstance(actual, (bool, float)) or number < 1:
            return False
        if not arg:
            return True
        if arg in ctx.indexes:
            return ctx.indexes[arg] == number
        ctx.indexes[arg] = number
        return True
    return None


def fill_re(pattern, ctx):
    return re.sub(
        r"\$\{([A-Za-z_][A-Za-z0-9_]*)\}", lambda m: re.escape(str(ctx[m.group(1)])), pattern
    )


def diff(expected, actual, ctx, path=""):
    """List of differences between an expectation and what came back."""
    where = path or "body"
    if isinstance(expected, str):
        ok = match_token(expected, actual, ctx)
        if ok is True:
            return []
        if ok is False:
            extra = ""
            if expected.startswith("<index:") and expected[7:-1] in ctx.indexes:
                extra = f" (bound to {ctx.indexes[expected[7:-1]]} earlier in this case)"
            return [f"{where}: expected {expected}{extra}, got {brief(actual)}"]
        want = fill(expected, ctx)
        if isinstance(actual, str) and actual == want:
            return []
        return [f"{where}: expected {brief(json.dumps(want))}, got {brief(json.dumps(actual))}"]
    if isinstance(expected, dict):
        if set(expected) == {"<unordered>"}:
            return diff_unordered(expected["<unordered>"], actual, ctx, where, exact=True)
        if set(expected) == {"<contains>"}:
            return diff_unordered(expected["<contains>"], actual, ctx, where, exact=False)
        if not isinstance(actual, dict):
            return [f"{where}: expected an object, got {brief(actual)}"]
        out = []
        more = bool(expected.get("<more>"))
        keys = {fill(k, ctx): v for k, v in expected.items() if k != "<more>"}
        for key, value in keys.items():
            if key not in actual:
                out.append(f"{where}.{key}: missing; expected {brief(value)}")
            else:
                out += diff(value, actual[key], ctx, f"{path}.{key}" if path else key)
        if not more:
            for key in actual:
                if key not in keys:
                    out.append(f"{where}.{key}: not expected; got {brief(actual[key])}")
        return out
    if isinstance(expected, list):
        if not isinstance(actual, list):
            return [f"{where}: expected a list, got {brief(actual)}"]
        if len(expected) != len(actual):
            return [
                f"{where}: expected {len(expected)} item(s), got {len(actual)}: {brief(actual)}"
            ]
        out = []
        for i, (e, a) in enumerate(zip(expected, actual, strict=False)):
            out += diff(e, a, ctx, f"{path}[{i}]")
        return out
    if expected is None or isinstance(expected, bool):
        if actual is expected:
            return []
        return [f"{where}: expected {json.dumps(expected)}, got {brief(json.dumps(actual))}"]
    if is_number(expected):
        if is_number(actual) and actual == expected:
            return []
        return [f"{where}: expected {expected}, got {brief(json.dumps(actual))}"]
    return [f"{where}: cannot compare with {expected!r}"]


def diff_unordered(expected, actual, ctx, where, exact):
    if not isinstance(actual, list):
        return [f"{where}: expected a list, got {brief(actual)}"]
    if exact and len(expected) != len(actual):
        return [
            f"{where}: expected {len(expected)} item(s) in any order, got {len(actual)}: {brief(actual)}"
        ]

    def search(todo, left, current):
        if not todo:
            return current
        for i in left:
            trial = current.fork()
            if not diff(todo[0], actual[i], trial):
                found = search(todo[1:], [j for j in left if j != i], trial)
                if found is not None:
                    return found
        return None

    found = search(list(expected), list(range(len(actual))), ctx)
    if found is not None:
        ctx.adopt(found)
        return []
    # Explain: pair what can be paired, then show the closest leftover.
    out, left = [], list(range(len(actual)))
    for i, e in enumerate(expected):
        best = None
        for j in left:
            problems = diff(e, actual[j], ctx.fork(), f"{where}[any {i}]")
            if best is None or len(problems) < len(best[1]):
                best = (j, problems)
        if best is None:
            out.append(f"{where}[any {i}]: nothing left to match {brief(e)}")
        else:
            left.remove(best[0])
            out += best[1]
    return out or [f"{where}: items cannot be matched in any order: {brief(actual)}"]


# --------------------------------------------------------------------------
# HTTP


class Response:
    def __init__(self, status, headers, body, started, took):
        self.status, self.headers, self.body = status, headers, body
        self.started, self.took = started, took

    def header(self, name):
        for k, v in self.headers:
            if k.lower() == name.lower():
                return v
        return None

    @property
    def plain(self):
        is_compressed = self.header("Content-Encoding") == "gzip"
        return departures.as_recorded(gzip.decompress(self.body) if is_compressed else self.body)

    def is_json(self):
        return "json" in (self.header("Content-Type") or "")

    def json(self):
        return json.loads(self.plain.decode("utf-8"))


def request(base, method, target, body=None, headers=None, timeout=30, chunked=False):
    parts = urllib.parse.urlsplit(base)
    cls = http.client.HTTPSConnection if parts.scheme == "https" else http.client.HTTPConnection
    conn = cls(parts.hostname, parts.port, timeout=timeout)
    started = time.monotonic()
    try:
        conn.putrequest(method, target, skip_accept_encoding=True)
        sent = {k.lower() for k in (headers or {})}
        for k, v in (headers or {}).items():
            conn.putheader(k, v)
        if chunked and body is not None:
            conn.putheader("Transfer-Encoding", "chunked")
            conn.endheaders([body], encode_chunked=True)
        else:
            if (body is not None or method in ("PUT", "POST")) and "content-length" not in sent:
                conn.putheader("Content-Length", str(len(body or b"")))
            conn.endheaders(body)
        raw = conn.getresponse()
        data = raw.read()
        return Response(raw.status, raw.getheaders(), data, started, time.monotonic() - started)
    finally:
        conn.close()


def request_stream(base, target, seconds, timeout=30):
    """Read a streaming answer for a while; returns what arrived."""
    parts = urllib.parse.urlsplit(base)
    conn = http.client.HTTPConnection(parts.hostname, parts.port, timeout=timeout)
    started = time.monotonic()
    try:
        conn.putrequest("GET", target, skip_accept_encoding=True)
        conn.endheaders()
        raw = conn.getresponse()
        data = b"" if raw.status == 200 else raw.read()  # an error is no stream
        while time.monotonic() - started < seconds:
            if conn.sock:
                conn.sock.settimeout(max(0.05, seconds - (time.monotonic() - started)))
            try:
                chunk = raw.read1(65536)
            except TimeoutError:
                break
            if not chunk:
                break
            data += chunk
        return Response(raw.status, raw.getheaders(), data, started, time.monotonic() - started)
    finally:
        conn.close()


class Target(http.server.BaseHTTPRequestHandler):
    """Small helper the server under test can point HTTP and TCP checks at.

    /status/<code> answers that code; /echo answers method, chosen headers and
    body; /flip/<name> answers 200 or what PUT /flip/<name>?code=N set last.
    """

    protocol_version = "HTTP/1.1"
    flips: ClassVar[dict[str, int]] = {}

    def answer(self):
        length = int(self.headers.get("Content-Length") or 0)
        body = self.rfile.read(length) if length else b""
        path, _, query = self.path.partition("?")
        code, text = 200, "ok"
        if path.startswith("/status/"):
            code = int(path.rsplit("/", 1)[1])
            text = f"status {code}"
        elif path.startswith("/flip/"):
            name = path.rsplit("/", 1)[1]
            if query.startswith("code="):
                self.flips[name] = int(query[5:])
            code = self.flips.get(name, 200)
            text = f"flip {code}"
        elif path == "/echo":
            text = f"{self.command} x={self.headers.get('X-Probe', '-')} body={body.decode('utf-8', 'replace')}"
        elif path == "/slow":
            time.sleep(3)
        data = text.encode()
        self.send_response(code)
        self.send_header("Content-Type", "text/plain")
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        if self.command != "HEAD":
            with contextlib.suppress(OSError):
                self.wfile.write(data)

    do_GET = do_PUT = do_POST = do_HEAD = do_DELETE = answer

    def log_message(self, *args):
        pass


def start_target():
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Target)
    server.daemon_threads = True
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server


# --------------------------------------------------------------------------
# Steps


class Failure(Exception):
    pass


def body_bytes(step, ctx):
    if "json" in step:
        return json.dumps(fill_deep(step["json"], ctx)).encode()
    if "body" in step:
        return fill(str(step["body"]), ctx).encode()
    if "b64" in step:
        return base64.b64decode(step["b64"])
    if "repeat" in step:
        return (step["repeat"]["text"] * step["repeat"]["count"]).encode()
    if "send" in step:
        return ctx[step["send"]]
    return None


def split_do(step, ctx):
    method, _, target = step["do"].partition(" ")
    target = fill(target.strip(), ctx)
    if "query" in step:
        pairs = []
        for k, v in step["query"].items():
            for item in v if isinstance(v, list) else [v]:
                pairs.append((k, fill(str(item), ctx)))
        target += ("&" if "?" in target else "?") + urllib.parse.urlencode(pairs)
    return method, target


def dig(obj, path):
    if path == "":
        return obj
    for part in path.split("/"):
        obj = obj[int(part)] if isinstance(obj, list) else obj[part]
    return obj


def keep_only(value, rule, ctx):
    """Cut a shared listing down to what this case made."""
    rules = rule if isinstance(rule, list) else [rule]
    for r in rules:
        prefix = fill(str(r.get("prefix", "")), ctx)
        names = r.get("names")
        names = [fill(n, ctx) for n in names] if names is not None else None
        field = r.get("field")

        def ok(text):
            if not isinstance(text, str):
                return False
            return text in names if names is not None else text.startswith(prefix)

        at = r.get("at", "")
        holder = dig(value, at)
        if isinstance(holder, dict):
            cut = {k: v for k, v in holder.items() if ok(k)}
        elif isinstance(holder, list):

            def field_of(item):
                if not field:
                    return item
                try:
                    return dig(item, field)
                except KeyError, IndexError, TypeError:
                    return None

            cut = [x for x in holder if ok(field_of(x))]
        else:
            return value
        if at:
            head, _, last = at.rpartition("/")
            value = copy.deepcopy(value)
            parent = dig(value, head)
            parent[int(last) if isinstance(parent, list) else last] = cut
        else:
            value = cut
    return value


def save_vars(step, resp, ctx):
    for name, source in (step.get("save") or {}).items():
        kind, _, arg = source.partition(":")
        try:
            if kind == "json":
                value = resp.json()
                if "only" in step:
                    value = keep_only(value, step["only"], ctx)
                ctx[name] = dig(value, arg)
            elif kind == "header":
                value = resp.header(arg)
                if value is None:
                    raise Failure(
                        f"cannot save ${{{name}}}: no {arg} header in the answer (status {resp.status})"
                    )
                ctx[name] = value
            elif kind == "text":
                ctx[name] = resp.plain.decode("utf-8", "replace").strip()
            elif kind == "bytes":
                ctx[name] = resp.body
            else:
                raise Failure(f"unknown save source {source!r}")
        except (KeyError, IndexError, TypeError, ValueError) as error:
            raise Failure(
                f"cannot save ${{{name}}} from {source}: {error!r}; "
                f"status {resp.status}, body {brief(resp.plain.decode('utf-8', 'replace'))}"
            ) from None


def check_relations(step, ctx):
    out = []
    for text in step.get("check") or []:
        left, op, right = text.split()
        values = [int(ctx[x]) if not re.fullmatch(r"-?\d+", x) else int(x) for x in (left, right)]
        good = {
            ">": values[0] > values[1],
            ">=": values[0] >= values[1],
            "==": values[0] == values[1],
            "!=": values[0] != values[1],
            "<": values[0] < values[1],
            "<=": values[0] <= values[1],
        }[op]
        if not good:
            out.append(f"check {text}: {left}={values[0]} {right}={values[1]}")
    return out


def check_time(step, resp):
    out = []
    took = step.get("took") or {}
    if "min" in took and resp.took < took["min"]:
        out.append(
            f"time: returned after {resp.took:.3f} s, expected no earlier than {took['min']} s"
        )
    if "max" in took and resp.took > took["max"]:
        out.append(f"time: returned after {resp.took:.3f} s, expected within {took['max']} s")
    return out


def compare(step, resp, ctx):
    """Differences between a step's expectation and an answer."""
    expect = step.get("expect")
    if expect is None:
        return []
    out = []
    if "status" in expect and resp.status != expect["status"]:
        out.append(f"status: expected {expect['status']}, got {resp.status}")
    for name, want in (expect.get("headers") or {}).items():
        got = resp.header(name)
        if want == "<absent>":
            if got is not None:
                out.append(f"header {name}: expected none, got {got!r}")
        elif got is None:
            out.append(f"header {name}: missing; expected {want}")
        else:
            out += diff(want, got, ctx, f"header {name}")
    plain = resp.plain
    if "json" in expect:
        try:
            got = json.loads(plain.decode("utf-8"))
        except ValueError, UnicodeDecodeError:
            out.append(
                f"body: expected JSON {brief(expect['json'])}, got {brief(plain.decode('utf-8', 'replace'))!r}"
            )
        else:
            if "only" in step:
                try:
                    got = keep_only(got, step["only"], ctx)
                except (KeyError, IndexError, TypeError) as error:
                    out.append(f"body: has no {error} to look into: {brief(got)}")
            out += diff(expect["json"], got, ctx)
    elif "text" in expect:
        got = plain.decode("utf-8", "replace")
        out += diff(expect["text"], got, ctx)
    elif "b64" in expect:
        if base64.b64encode(plain).decode() != expect["b64"]:
            out.append(
                f"body: expected base64 {expect['b64']}, got {base64.b64encode(plain)[:200]!r}"
            )
    elif "length" in expect:
        if len(plain) != expect["length"]:
            out.append(f"body: expected {expect['length']} bytes, got {len(plain)}")
    elif expect.get("empty"):
        if plain != b"":
            out.append(f"body: expected nothing, got {brief(plain.decode('utf-8', 'replace'))!r}")
    elif "starts" in expect and not plain.startswith(bytes.fromhex(expect["starts"])):
        out.append(f"body: expected to start with bytes {expect['starts']}, got {plain[:16].hex()}")
    return out


def until_met(step, resp, ctx):
    if "until" not in step:
        return True
    for path, want in step["until"].items():
        path = fill(path, ctx)
        try:
            if path == "status":
                got = resp.status
            elif path == "text":
                got = resp.plain.decode("utf-8", "replace")
                if "only" in step and resp.is_json():
                    got = json.dumps(keep_only(resp.json(), step["only"], ctx), ensure_ascii=False)
                if want not in got:
                    return False
                continue
            else:
                got = dig(resp.json(), path[5:] if path.startswith("json:") else path)
        except Exception:
            return False
        if isinstance(want, str) and want.startswith("~"):
            if want[1:] not in str(got):
                return False
        elif got != want:
            return False
    return True


def grant(runner, ctx, wanted):
    """Make a token for each set of rules: ${name}, ${name_id}, ${name_policy}."""
    for name, rules in wanted.items():
        body = {"Name": f"{ctx['p']}-{name}", "Rules": fill(rules, ctx)}
        for kind, save in (
            ("policy", {"ID": "policy"}),
            ("token", {"AccessorID": "id", "SecretID": ""}),
        ):
            resp = request(
                runner.url,
                "PUT",
                f"/v1/acl/{kind}",
                json.dumps(body).encode(),
                {"X-Consul-Token": runner.token or ""},
            )
            if resp.status != 200:
                return [
                    f"no {kind} for {name}: status {resp.status}, {brief(resp.plain.decode('utf-8', 'replace'))}"
                ]
            for field, suffix in save.items():
                ctx[f"{name}_{suffix}".rstrip("_")] = resp.json()[field]
            ctx.made.append(
                f"/v1/acl/{kind}/{resp.json()['ID' if kind == 'policy' else 'AccessorID']}"
            )
            body = {"Policies": [{"ID": ctx[f"{name}_policy"]}]}
    return []


def revoke(runner, ctx):
    for target in reversed(ctx.made):
        with contextlib.suppress(OSError):
            request(runner.url, "DELETE", target, None, {"X-Consul-Token": runner.token or ""})


class CaseRun:
    def __init__(self, runner, area, case):
        self.runner, self.area, self.case = runner, area, case
        self.ctx = Vars(runner.globals)
        self.ctx["p"] = f"{case['name']}-{runner.run_id}"
        self.ctx["d"] = "$"  # so that ${d}{x} reaches the server as a template of its own
        self.background = {}
        self.log = []

    def say(self, text):
        self.log.append(text)

    def send(self, step):
        method, target = split_do(step, self.ctx)
        headers = {k: fill(str(v), self.ctx) for k, v in (step.get("headers") or {}).items()}
        if step.get("token"):
            headers["X-Consul-Token"] = fill(str(step["token"]), self.ctx)
        body = body_bytes(step, self.ctx)
        timeout = step.get("timeout", 30)
        if "stream" in step:
            return request_stream(self.runner.url, target, step["stream"], timeout)
        return request(
            self.runner.url, method, target, body, headers, timeout, step.get("chunked", False)
        )

    def finish(self, step, resp):
        problems = compare(step, resp, self.ctx) + check_time(step, resp)
        if not problems:
            save_vars(step, resp, self.ctx)
            problems = check_relations(step, self.ctx)
        return problems

    def run(self):
        """Returns a list of problem lines (empty: the case passed)."""
        problems = []
        try:
            for number, step in enumerate(self.case["steps"]):
                label = f"step {number + 1} ({step.get('do') or next(k + ' ' + str(step[k]) for k in step if k != 'expect')})"
                try:
                    found = self.step(step)
                except Failure as error:
                    found = [str(error)]
                except KeyError as error:
                    found = [f"{error}"]
                except Exception as error:
                    if self.runner.verbose > 1:
                        self.say(traceback.format_exc())
                    found = [f"request failed: {type(error).__name__}: {error}"]
                if found:
                    problems.append(f"{label}")
                    problems += ["    " + line for line in found]
                    break
            else:
                problems += self.order_problems()
        finally:
            self.cleanup()
        return problems

    def order_problems(self):
        order = [n for n in self.case.get("index_order") or [] if str(n) in self.ctx.indexes]
        values = [self.ctx.indexes[str(n)] for n in order]
        for a, b, x, y in zip(order, order[1:], values, values[1:], strict=False):
            if not x < y:
                return [f"index order: index {a} = {x} should be lower than index {b} = {y}"]
        return []

    def cleanup(self):
        for step in self.case.get("cleanup") or []:
            try:
                step = step if isinstance(step, dict) else {"do": step}
                self.send({"token": self.runner.token, **step})
            except Exception:
                pass
        revoke(self.runner, self.ctx)
        for thread, _q in self.background.values():
            thread.join(0.01)

    def step(self, step):
        if "sleep" in step:
            time.sleep(step["sleep"])
            return []
        if "grant" in step:
            return grant(self.runner, self.ctx, step["grant"])
        if "write" in step:
            with open(os.path.join(self.runner.agent.data_dir, step["write"]), "w") as f:
                f.write(fill(str(step["text"]), self.ctx))
            return []
        if "restart" in step:
            self.runner.agent.stop()
            self.runner.agent.again()
            return []
        if "flip" in step:
            Target.flips[fill(step["flip"], self.ctx)] = step["code"]
            return []
        if "pending" in step:
            thread, _ = self.background[step["pending"]]
            if not (thread.is_alive() or self.has_timed_out(step["pending"])):
                return [f"blocking request {step['pending']} returned before it should have"]
            return []
        if "start" in step:
            results = queue.Queue()
            frozen = self.ctx.fork()
            began = time.monotonic()

            def work():
                try:
                    shadow = CaseRun.__new__(CaseRun)
                    shadow.runner, shadow.ctx = self.runner, frozen
                    resp = CaseRun.send(shadow, step)
                    resp.took += resp.started - began  # the case's sleeps count from there too
                    results.put(resp)
                except Exception as error:
                    results.put(error)

            thread = threading.Thread(target=work, daemon=True)
            thread.start()
            self.background[step["start"]] = (thread, results)
            return []
        if "join" in step:
            thread, results = self.background[step["join"]]
            try:
                got = results.get(timeout=step.get("within", 10))
            except queue.Empty:
                return [
                    f"blocking request {step['join']} did not return within {step.get('within', 10)} s"
                ]
            if isinstance(got, Exception):
                return [f"blocking request {step['join']} failed: {type(got).__name__}: {got}"]
            return self.finish(step, got)
        if "race" in step:
            return self.race(step)
        if "until" in step or "eventually" in step:
            return self.eventually(step)
        return self.finish(step, self.send(step))

    def has_timed_out(self, name):
        """Whether an ended request has blocked for its whole `wait`, because the case ran late."""
        start = next(step for step in self.case["steps"] if step.get("start") == name)
        wait = re.search(r"[?&]wait=(\d+)(ms|s)\b", start["do"])
        _, results = self.background[name]
        got = results.queue[0]
        if not wait or isinstance(got, Exception):
            return False
        return got.took >= int(wait[1]) / (1000 if wait[2] == "ms" else 1)

    def race(self, step):
        """The same request many times at once; count the bodies."""
        spec = step["race"]
        times = spec["times"]
        with ThreadPoolExecutor(times) as pool:
            got = list(pool.map(lambda _: self.send(step), range(times)))
        counts = {}
        for resp in got:
            key = f"{resp.status} {resp.plain.decode('utf-8', 'replace').strip()}"
            counts[key] = counts.get(key, 0) + 1
        if counts != spec["answers"]:
            return [f"race: expected {spec['answers']}, got {counts}"]
        return []

    def eventually(self, step):
        began = time.monotonic()
        limit = began + float(step.get("eventually", 10))
        problems = ["never asked"]
        while True:
            resp = self.send(step)
            if until_met(step, resp, self.ctx):
                resp.took = time.monotonic() - began
                trial = self.ctx.fork()
                problems = compare(step, resp, trial)
                if not problems and check_time(step, resp):
                    return check_time(step, resp)
                if not problems:
                    self.ctx.adopt(trial)
                    save_vars(step, resp, self.ctx)
                    return check_relations(step, self.ctx)
            else:
                problems = [
                    f"never reached {step['until']}; last status {resp.status}, "
                    f"body {brief(resp.plain.decode('utf-8', 'replace'))}"
                ]
            if time.monotonic() > limit:
                return [
                    f"did not settle within {step.get('eventually', 10)} s; last answer:",
                    *problems,
                ]
            time.sleep(0.1)


# --------------------------------------------------------------------------
# The server under test

PORT_NAMES = ["http_port", "dns_port", "serf_port", "serf_wan_port", "server_port", "grpc_port"]


def pick_ports():
    return dict(zip(PORT_NAMES, free_ports(len(PORT_NAMES)), strict=True))


class Agent:
    """A server started for this run only; just that process is stopped."""

    def __init__(self, template, wait=60, node_name=None, extra=None):
        self.root = tempfile.TemporaryDirectory(prefix="conformance-")
        ports = pick_ports()
        places = {n: os.path.join(self.root.name, n) for n in ("data_dir", "config_dir")}
        for p in places.values():
            os.makedirs(p)
        self.config_dir = places["config_dir"]
        name = node_name or "conformance-node"
        config = {
            "node_name": name,
            "datacenter": "dc1",
            "bind_addr": "127.0.0.1",
            "client_addr": "127.0.0.1",
            "ports": {
                "http": ports["http_port"],
                "dns": ports["dns_port"],
                "serf_lan": ports["serf_port"],
                "serf_wan": ports["serf_wan_port"],
                "server": ports["server_port"],
            },
            "enable_script_checks": True,
            "disable_remote_exec": False,
            "disable_update_check": True,
            "log_level": "INFO",
            "performance": {"raft_multiplier": 1},
            **(extra or {}),
        }
        self.data_dir, self.token = places["data_dir"], master_token(extra)
        with open(os.path.join(places["config_dir"], "conformance.json"), "w") as f:
            json.dump(config, f, indent=2)
        self.command = template.format(node_name=name, **ports, **places)
        self.log_path = os.path.join(self.root.name, "agent.log")
        self.ports = ports
        self.url = f"http://127.0.0.1:{ports['http_port']}"
        self.start(name, bool(self.token or not (extra or {}).get("acl")), wait)

    def start(self, name, may_read, wait):
        self.again = lambda: self.start(name, may_read, wait)
        files = [os.devnull, self.log_path, self.log_path]
        argv = ["env", *shlex.split(self.command)]  # a new interpreter, as in production
        self.process = forked.Process(argv, self.root.name, os.environ, files)
        limit = time.monotonic() + wait
        while self.process.wait(0.2) is None:
            with contextlib.suppress(OSError):
                if self.is_ready(name, may_read):
                    return
            if time.monotonic() > limit:
                self.fail(f"the agent was not ready within {wait} s")
        self.fail("the agent stopped while starting")

    def get(self, path):
        headers = {"X-Consul-Token": self.token} if self.token else {}
        return request(self.url, "GET", path, headers=headers, timeout=5)

    def is_ready(self, name, may_read):
        if request(self.url, "GET", "/v1/status/leader", timeout=5).plain.strip() in (b'""', b""):
            return False
        return not may_read or b"serfHealth" in self.get(f"/v1/health/node/{name}").plain

    def fail(self, why):
        self.stop()
        with open(self.log_path, errors="replace") as f:
            tail = f.read()[-3000:]
        raise SystemExit(f"{why}\n{tail}")

    def stop(self):
        self.process.send_signal(signal.SIGTERM)
        if self.process.wait(10) is None:
            self.process.kill()


def master_token(config):
    config = config or {}
    return config.get("acl_master_token") or ((config.get("acl") or {}).get("tokens") or {}).get(
        "master"
    )


def learn(url, token=None):
    """Facts about the server that expectations refer to by name."""
    facts = {
        "node": "conformance-node",
        "node_id": "",
        "dc": "dc1",
        "address": "127.0.0.1",
        "leader": "",
        "dev_mode": False,
        "http_addr": urllib.parse.urlsplit(url).netloc,
    }
    try:
        me = request(
            url,
            "GET",
            "/v1/agent/self",
            headers={"X-Consul-Token": token} if token else {},
            timeout=10,
        ).json()
        facts["node"] = me["Config"]["NodeName"]
        facts["node_id"] = me["Config"]["NodeID"]
        facts["dc"] = me["Config"]["Datacenter"]
        facts["address"] = me["Member"]["Addr"]
        facts["dev_mode"] = bool((me.get("DebugConfig") or {}).get("DevMode"))
    except Exception:
        pass
    with contextlib.suppress(Exception):
        facts["leader"] = request(url, "GET", "/v1/status/leader", timeout=10).json()
    return facts


# --------------------------------------------------------------------------
# Running


class Runner:
    def __init__(self, url, verbose=0, run_id=None, token=None, agent=None):
        self.url, self.verbose = url.rstrip("/"), verbose
        self.token, self.agent = token, agent
        self.run_id = run_id or f"{random.randrange(65536):04x}"
        self.target = start_target()
        self.globals = learn(self.url, token)
        self.dev_mode = self.globals.pop("dev_mode")
        self.globals["target"] = f"127.0.0.1:{self.target.server_address[1]}"
        self.globals["target_port"] = self.target.server_address[1]
        self.scratch = tempfile.TemporaryDirectory(prefix="conformance-")
        self.globals["tmp"] = self.scratch.name

    def close(self):
        self.target.shutdown()
        self.target.server_close()
        self.scratch.cleanup()

    def run_case(self, area, case):
        run = CaseRun(self, area, case)
        started = time.monotonic()
        problems = run.run()
        return problems, time.monotonic() - started, run.log


def load_set(folder):
    """The extra agent configuration that all cases of a folder need."""
    try:
        with open(os.path.join(folder, "set.yaml")) as f:
            return yaml.safe_load(f).get("agent") or {}
    except FileNotFoundError:
        return {}


def load(folder, areas, names):
    """The files of a folder, each with the chosen cases in `_cases`."""
    return [
        {**doc, "_cases": [c for c in doc["cases"] if not names or c["name"] in names]}
        for doc in departures.read_areas(Path(folder))
        if not areas or doc["area"] in areas
    ]


def on_own_server(args, extra, area, case, few):
    """Run a case that changes what others rely on, on a server started for it."""
    with few:
        try:
            agent = Agent(args.agent, extra=extra)
        except SystemExit as error:
            return [str(error)], 0, []
        try:
            return Runner(agent.url, args.verbose, token=agent.token, agent=agent).run_case(
                area, case
            )
        finally:
            agent.stop()


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--url", default="http://127.0.0.1:8500", help="the running server")
    parser.add_argument(
        "--agent",
        help="start this command for the run instead; placeholders: {http_port} {dns_port} "
        "{serf_port} {serf_wan_port} {server_port} {grpc_port} {data_dir} {config_dir} {node_name}; "
        "{config_dir} holds a ready JSON configuration with these ports",
    )
    parser.add_argument(
        "--cases", default=os.path.join(HERE, "cases"), help="folder with the case files"
    )
    parser.add_argument("--area", action="append", help="only this area (may be repeated)")
    parser.add_argument("--case", action="append", help="only this case (may be repeated)")
    parser.add_argument("--jobs", type=int, default=12, help="cases at once (default 12)")
    parser.add_argument("--shuffle", action="store_true", help="run the cases in random order")
    parser.add_argument("--seed", type=int, help="seed for --shuffle")
    parser.add_argument("--list", action="store_true", help="list the cases and stop")
    parser.add_argument(
        "-v", "--verbose", action="count", default=0, help="name every case; twice: more detail"
    )
    args = parser.parse_args()

    areas = load(args.cases, args.area, args.case)
    jobs = [(area, case) for area in areas for case in area["_cases"]]
    if args.list:
        for area, case in jobs:
            print(f"{area['area']:16} {case['name']:40} {case.get('doc', '')}")
        return 0
    if not jobs:
        print("no such area or case")
        print("0 passed, 0 failed")
        return 1

    multiprocessing.set_forkserver_preload(["conformance.departures"])
    extra = load_set(args.cases)
    agent = Agent(args.agent, extra=extra) if args.agent else None
    began = time.monotonic()
    passed, failed, skipped, left_out = {}, {}, [], []
    few = threading.Semaphore(3)  # servers of single cases at a time
    try:
        runner = Runner(agent.url if agent else args.url, args.verbose, token=master_token(extra))
        seed = args.seed if args.seed is not None else random.randrange(10**6)
        if args.shuffle:
            random.Random(seed).shuffle(jobs)
        lock = threading.Lock()

        def one(job):
            area, case = job
            if case.get("unless") == "dev" and runner.dev_mode:
                with lock:
                    skipped.append(case["name"])
                return
            if "server" in case and not args.agent:
                with lock:
                    left_out.append(case["name"])
                return
            if "server" in case:
                problems, took, log = on_own_server(
                    args, {**extra, **case["server"]}, area, case, few
                )
            else:
                problems, took, log = runner.run_case(area, case)
            with lock:
                tally = failed if problems else passed
                tally.setdefault(area["area"], []).append(case["name"])
                if problems:
                    print(
                        f"FAIL {area['area']}/{case['name']}"
                        + (f" - {case['doc']}" if case.get("doc") else "")
                    )
                    for line in problems:
                        print("  " + line)
                elif args.verbose:
                    print(f"ok   {area['area']}/{case['name']} ({took:.2f} s)")
                for line in log:
                    print("  " + line)
                sys.stdout.flush()

        together = [j for j in jobs if not j[1].get("serial")]
        alone = [j for j in jobs if j[1].get("serial")]
        # Long cases first, so that the pool does not end on one of them.
        if args.shuffle:
            together.sort(key=lambda j: j[1].get("seconds", 0) < 20)
        else:
            together.sort(key=lambda j: -j[1].get("seconds", 0))
        with ThreadPoolExecutor(max(1, args.jobs)) as pool:
            list(pool.map(one, together))
        for job in alone:
            one(job)
        if agent and (status := agent.process.wait(0)) is not None:
            agent.fail(f"the agent ended during the replay, with the status {status}")
    finally:
        if agent:
            agent.stop()

    print()
    width = max(len(a["area"]) for a in areas)
    for area in areas:
        good, bad = len(passed.get(area["area"], [])), len(failed.get(area["area"], []))
        if good + bad:
            print(
                f"{area['area']:{width}}  {good}/{good + bad}"
                + ("" if not bad else "   failed: " + " ".join(sorted(failed[area["area"]])))
            )
    if skipped:
        print(f"not applicable to a -dev server: {' '.join(sorted(skipped))}")
    if left_out:
        print(
            f"left out (they need a server of their own, see --agent): {' '.join(sorted(left_out))}"
        )
    print(f"{time.monotonic() - began:.1f} s" + (f", order seed {seed}" if args.shuffle else ""))
    n_bad = sum(map(len, failed.values()))
    print(f"{sum(map(len, passed.values()))} passed, {n_bad} failed")
    return 1 if n_bad else 0


if __name__ == "__main__":
    sys.exit(main())
