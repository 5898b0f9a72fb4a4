package main

import (
	"bytes"
	"math/rand"
	"regexp"
)

// requests checks every status and every plain body, and one in eight of the compressed bodies.
// With WritePath, it writes that key before each request.
func requests() {
	path, body, expect, collect := parse(job.Path), parse(job.Body), parse(job.Expect), regexp.MustCompile(job.Collect)
	written, value := parse(job.WritePath), parse("<<u>>")
	var found []string
	drive(func(int) func(int) bool {
		c, b, done := newClient(job.Addr), []byte(nil), 0
		return func(i int) bool {
			r := i
			if job.N > 0 {
				r = rand.Intn(job.N)
			}
			if job.WritePath != "" && !c.ok("PUT", string(written.fill(nil, i, r)), token(r), value.fill(nil, i, r)) {
				return false
			}
			b = fillBody(body, b[:0], i, r)
			p := string(path.fill(nil, i, r))
			if !c.ok(job.Method, p, token(r), b) {
				return false
			}
			if done++; job.Expect != "" && (!c.zipped || done%8 == 1) {
				if !isExpected(p, c.plain(), expect.fill(nil, i, r)) {
					return false
				}
			}
			if job.Collect != "" {
				mu.Lock()
				found = append(found, string(collect.FindSubmatch(c.plain())[1]))
				mu.Unlock()
			}
			return true
		}
	})
	out["found"] = found
}

// isExpected checks a response against Expect, Times and Size.
func isExpected(path string, text, want []byte) bool {
	n := bytes.Count(text, want)
	if n == 0 || job.Times > 0 && n != job.Times || len(text) < job.Size {
		fail("%s: %d times %q (want %d) in %d bytes: %q", path, n, want, job.Times, len(text), head(text))
		return false
	}
	return true
}

// fillBody writes the body of request i into the empty buffer b.
func fillBody(body template, b []byte, i, r int) []byte {
	if job.Batch == 0 {
		return body.fill(b, i, r)
	}
	for k := 0; k < job.Batch; k++ {
		b = body.fill(append(b, ','), i*job.Batch+k, r)
	}
	b[0] = '['
	return append(b, ']')
}
