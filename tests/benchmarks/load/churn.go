package main

import (
	"bytes"
	"fmt"
	"math/rand"
	"sort"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

// churn: watchers re-issue blocking reads while writers change instances or keys at Rate. Each change carries a
// rising number, rev-N. An operation is an answer that brings a watcher news; the times are those
// from sending a write to the last of its watchers having seen it. Equal answers are unpacked once.
func churn() {
	type event struct {
		rev int64
		at  time.Time
	}
	groups := job.Services
	if job.Global {
		groups = 1
	}
	path, writePath, body := parse(job.Path), parse(job.WritePath), parse(job.Body)
	seen, latest := make([][]event, job.Watchers), make([]atomic.Int64, job.Watchers)
	var memo sync.Map
	var ready, news, answers atomic.Int64
	var over atomic.Bool
	gate := make(chan bool, 32)
	for w := 0; w < job.Watchers; w++ {
		go func() {
			c, p, index := newClient(job.Addr), string(path.fill(nil, 0, w%groups)), ""
			c.timeout = 5 * time.Minute
			for !over.Load() {
				if index == "" {
					gate <- true
				}
				ok := c.ok("GET", p+index, token(w/groups+w), nil)
				now := time.Now()
				if index == "" {
					<-gate
					ready.Add(1)
				}
				if !ok {
					return
				}
				revOf, _ := memo.LoadOrStore(p+" "+c.index, sync.OnceValue(func() (rev int64) {
					text := c.plain()
					if n := bytes.Count(text, []byte(job.Expect)); n < job.Times {
						fail("%s: %d times %q, want %d", p, n, job.Expect, job.Times)
					}
					for _, part := range bytes.Split(text, []byte("rev-"))[1:] {
						n, _ := strconv.ParseInt(string(part[:16]), 10, 64)
						rev = max(rev, n)
					}
					c.text = bytes.Buffer{}
					return
				}))
				rev := revOf.(func() int64)()
				if index != "" {
					if answers.Add(1); rev > latest[w].Load() {
						news.Add(1)
						mu.Lock()
						seen[w] = append(seen[w], event{rev, now})
						mu.Unlock()
					}
				}
				latest[w].Store(max(rev, latest[w].Load()))
				index = "&wait=120s&index=" + c.index
			}
		}()
	}
	for end := time.Now().Add(60 * time.Second); ready.Load() < int64(job.Watchers) && time.Now().Before(end); {
		time.Sleep(20 * time.Millisecond)
	}
	time.Sleep(time.Second)
	changes := make([][]event, groups)
	var writes []float64
	late := 0
	measure(func() (ms []float64) {
		start := time.Now()
		each(job.Writers, func(w int) {
			c := newClient(job.WriteAddr)
			for i := w; ; i += job.Writers {
				due := secs(float64(i) / job.Rate)
				if due >= secs(job.Seconds) || time.Since(start) > secs(job.Seconds) {
					return
				}
				time.Sleep(time.Until(start.Add(due)))
				service := rand.Intn(job.Services/job.Writers)*job.Writers + w
				e := event{unique.Add(1), time.Now()}
				b := body.fill(nil, 0, service*job.Size+rand.Intn(job.Size))
				b = bytes.ReplaceAll(b, []byte("REV"), fmt.Appendf(nil, "rev-%d", e.rev))
				b = bytes.ReplaceAll(b, []byte("STATUS"), []byte([]string{"passing", "warning", "critical"}[i%3]))
				if c.ok("PUT", string(writePath.fill(nil, 0, service)), job.WriteToken, b) {
					mu.Lock()
					changes[service%groups] = append(changes[service%groups], e)
					writes = append(writes, time.Since(e.at).Seconds()*1e3)
					mu.Unlock()
				}
			}
		})
		end := time.Now().Add(secs(job.Drain))
		for w := range latest {
			for list := changes[w%groups]; len(list) > 0 && latest[w].Load() < list[len(list)-1].rev && time.Now().Before(end); {
				time.Sleep(2 * time.Millisecond)
			}
		}
		over.Store(true)
		mu.Lock()
		defer mu.Unlock()
		for g, list := range changes {
			for _, change := range list {
				last := change.at
				for w := g; w < job.Watchers; w += groups {
					at := time.Now()
					if k := sort.Search(len(seen[w]), func(k int) bool { return seen[w][k].rev >= change.rev }); k < len(seen[w]) {
						at = seen[w][k].at
					} else {
						late++
					}
					if at.After(last) {
						last = at
					}
				}
				ms = append(ms, last.Sub(change.at).Seconds()*1e3)
			}
		}
		return
	})
	if late > 0 {
		fail("%d notifications had not arrived %g s after the last write", late, job.Drain)
	}
	sort.Float64s(writes)
	out["changes"], out["ops"], out["answers"] = len(writes), news.Load(), answers.Load()
	if len(writes) > 0 {
		out["write_p99"] = writes[len(writes)*99/100]
	}
}
