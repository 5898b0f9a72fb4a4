package main

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// follow: watchers follow one configuration, and one write changes it. Each watcher has an instance id
// of its own. With Report, it then reports the release on a second connection, as the Python client does.
// An operation is one watcher's news with its report; the time is that from the write to the last watcher.
func follow() {
	path, rev := parse(job.Path), fmt.Appendf(nil, "rev-%d", unique.Add(1))
	arrivals := make([]time.Time, job.Watchers)
	var waiting, finished sync.WaitGroup
	var unpacked sync.Map
	var needless atomic.Int64
	gate := make(chan bool, 32)
	waiting.Add(job.Watchers)
	finished.Add(job.Watchers)
	for w := range arrivals {
		go func() {
			c, p := newClient(job.Addr), string(path.fill(nil, w, w))
			c.timeout = secs(job.Drain) + time.Minute
			gate <- true
			ok := c.ok("GET", p, token(w), nil)
			<-gate
			waiting.Done()
			next := func() bool {
				c.known = c.etag
				return c.ok("GET", p+"&wait=300s&index="+c.index, token(w), nil)
			}
			if !ok || !next() {
				finished.Done()
				return
			}
			arrivals[w] = time.Now()
			if _, isChecked := unpacked.LoadOrStore(c.body.String(), true); !isChecked {
				text := c.plain()
				if !bytes.Contains(text, revision(rev)) || bytes.Count(text, []byte(job.Expect)) < job.Times {
					fail("%s: not the whole new configuration: %q", p, head(text))
				}
			}
			go func(release, digest string) {
				if job.Report != "" {
					report := fmt.Appendf(nil, `{"Instance":"i-%d","Release":%s,"Digest":"%s","Error":""}`, w, release, digest)
					newClient(job.Addr).ok("PUT", job.Report, token(w), report)
				}
				finished.Done()
			}(c.release, c.digest)
			next()
			needless.Add(1)
		}()
	}
	waiting.Wait()
	settle()
	measure(func() []float64 {
		start := time.Now()
		body := strings.ReplaceAll(job.Body, "REV", string(revision(rev)))
		if !newClient(job.WriteAddr).ok("PUT", job.WritePath, job.WriteToken, []byte(body)) {
			return nil
		}
		finished.Wait()
		out["done"] = time.Since(start).Seconds()
		settle() // the watchers' next requests count too
		last := start
		for _, at := range arrivals {
			if at.After(last) {
				last = at
			}
		}
		return []float64{last.Sub(start).Seconds() * 1e3}
	})
	if n := needless.Load(); n > 0 {
		fail("%d watchers were woken without a change", n)
	}
	if done, ok := out["done"]; ok {
		out["ops"], out["wall"] = job.Watchers, done
	}
}

// revision returns the text as the API shows it: Consul's KV store has values in base64.
func revision(text []byte) []byte {
	if job.Report != "" {
		return text
	}
	return base64.StdEncoding.AppendEncode(nil, text)
}

// settle waits until the agents use less than a quarter of a core, at most for Drain seconds.
func settle() {
	total := func() (sum float64) {
		for _, seconds := range cpu() {
			sum += seconds
		}
		return
	}
	for end := time.Now().Add(secs(job.Drain)); time.Now().Before(end); {
		before := total()
		time.Sleep(400 * time.Millisecond)
		if total()-before < 0.1 {
			return
		}
	}
}
