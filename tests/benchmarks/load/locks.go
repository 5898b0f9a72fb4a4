package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strconv"
	"sync/atomic"
	"time"
)

type entry struct {
	Value                  []byte
	Session                string
	ModifyIndex, LockIndex int
}

func (c *client) entry(path, token string) (e entry, ok bool) {
	status, err := c.do("GET", path, token, nil)
	var list []entry
	if err == nil && status == 200 && json.Unmarshal(c.plain(), &list) == nil && len(list) == 1 {
		return list[0], true
	}
	if status != 404 {
		fail("GET %s: %d %v", path, status, err)
	}
	return e, status == 404
}

// cas: each connection reads its own counter and writes the next value with check-and-set.
func cas() {
	drive(func(w int) func(int) bool {
		c, key, n := newClient(job.Addr), fmt.Sprintf("%s/%d-%d", job.Path, unique.Add(1), w), 0
		return func(int) bool {
			e, ok := c.entry(key, token(0))
			if seen, _ := strconv.Atoi(string(e.Value)); !ok || seen != n {
				fail("%s is %q, want %d", key, e.Value, n)
				return false
			}
			if n++; !c.ok("PUT", fmt.Sprintf("%s?cas=%d", key, e.ModifyIndex), token(0), []byte(strconv.Itoa(n))) || !bytes.HasPrefix(c.plain(), []byte("true")) {
				fail("cas on %s refused", key)
				return false
			}
			return true
		}
	})
}

// lock: the sessions of List contend for one key with blocking reads. No session takes it twice in a row.
func lock() {
	key := fmt.Sprintf("%s/%d", job.Path, unique.Add(1))
	var inside atomic.Int32
	measure(func() (ms []float64) {
		start, last := time.Now(), time.Now()
		each(job.Conns, func(w int) {
			c, session, turns, wait := newClient(job.Addr), job.List[w], -1, ""
			for time.Since(start) < secs(job.Seconds) {
				e, ok := c.entry(key+wait, token(0))
				if !ok {
					return
				}
				if wait = "?wait=200ms&index=" + c.index; e.Session != "" || e.LockIndex == turns {
					continue
				}
				if !c.ok("PUT", key+"?acquire="+session, token(0), nil) {
					return
				}
				if !bytes.HasPrefix(c.plain(), []byte("true")) {
					continue
				}
				if inside.Add(1) != 1 {
					fail("two holders of one lock")
				}
				mu.Lock()
				ms, last = append(ms, time.Since(last).Seconds()*1e3), time.Now()
				turns = len(ms)
				mu.Unlock()
				inside.Add(-1)
				if !c.ok("PUT", key+"?release="+session, token(0), nil) || !bytes.HasPrefix(c.plain(), []byte("true")) {
					fail("release refused")
					return
				}
			}
		})
		return
	})
}
