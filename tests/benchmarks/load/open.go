package main

import (
	"sync"
	"time"
)

// patience is how long a client of an open loop waits for its answer.
const patience = 2 * time.Second

// open sends requests at Rate, whether or not earlier ones are answered. One that finds no idle
// connection opens another. Only those count that get a 200 before their client gives up.
func open() {
	path, body := parse(job.Path), parse(job.Body)
	var idle []*client
	var ms []float64
	refused := 0
	send := func(i int, due time.Time) {
		var c *client
		mu.Lock()
		if last := len(idle) - 1; last >= 0 {
			c, idle = idle[last], idle[:last]
		} else {
			c = newClient(job.Addr)
			c.timeout = patience
		}
		mu.Unlock()
		status, err := c.do(job.Method, string(path.fill(nil, i, i)), token(i), fillBody(body, nil, i, i))
		if err == nil && status != 200 && status != 429 {
			fail("%d %q", status, head(c.plain()))
		}
		mu.Lock()
		defer mu.Unlock()
		idle = append(idle, c)
		if took := time.Since(due); status == 200 && took <= patience {
			ms = append(ms, took.Seconds()*1e3)
		} else if status == 429 {
			refused++
		}
	}
	measure(func() []float64 {
		var wg sync.WaitGroup
		start := time.Now()
		for i := 0; i < int(job.Rate*job.Seconds); i++ {
			due := start.Add(secs(float64(i) / job.Rate))
			time.Sleep(time.Until(due))
			wg.Add(1)
			go func() { defer wg.Done(); send(i, due) }()
		}
		wg.Wait()
		return ms
	})
	out["refused"] = refused
}
