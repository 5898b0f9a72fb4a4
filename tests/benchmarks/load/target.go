package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// target is what checks probe: HTTP on port 20000, and one TCP port for each check from 21000.
// It prints a line when it listens, and measures once the agents' pids arrive on stdin.
// Script checks append the time to a file of their own in Dir. Lateness is a gap less the interval.
func target(in *json.Decoder) {
	hits := make([][]float64, len(job.Intervals))
	now := func() float64 { return float64(time.Now().UnixMicro()) / 1e6 }
	hit := func(k int) { mu.Lock(); hits[k] = append(hits[k], now()); mu.Unlock() }
	go http.Serve(must(net.Listen("tcp", job.Addr+":20000")), http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		hit(must(strconv.Atoi(filepath.Base(r.URL.Path))))
		io.WriteString(w, `{"status":"UP"}`)
	}))
	for k := 0; job.Method == "tcp" && k < len(hits); k++ {
		l := must(net.Listen("tcp", fmt.Sprintf("%s:%d", job.Addr, 21000+k)))
		go func() {
			for {
				if c, err := l.Accept(); err == nil {
					hit(k)
					c.Close()
				}
			}
		}()
	}
	fmt.Println("listening")
	if in.Decode(&job.Pids) != nil {
		return
	}
	from := now()
	measure(func() []float64 { time.Sleep(secs(job.Seconds)); return nil })
	to, runs := now(), 0
	var ms []float64
	mu.Lock()
	defer mu.Unlock()
	for k, times := range hits {
		text, _ := os.ReadFile(filepath.Join(job.Dir, strconv.Itoa(k)))
		for _, line := range strings.Fields(string(text)) {
			times = append(times, must(strconv.ParseFloat(strings.Replace(line, ",", ".", 1), 64)))
		}
		for n, t := range times {
			if t >= from && t <= to {
				if runs++; n > 0 && times[n-1] > from-1 { // earlier gaps include the first sync with the catalog
					ms = append(ms, (t-times[n-1]-job.Intervals[k])*1e3)
				}
			}
		}
	}
	summarize(ms)
	out["ops"] = runs
}
