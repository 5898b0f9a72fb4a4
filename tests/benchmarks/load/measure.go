package main

import (
	"fmt"
	"os"
	"path/filepath"
	"sort"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"
)

// cpu returns the seconds that each agent has computed.
func cpu() (all []float64) {
	for _, pid := range job.Pids {
		all = append(all, cpuOf(pid))
	}
	return
}

// cpuOf returns the seconds of a process and its descendants, also of those that have ended.
func cpuOf(pid int) float64 {
	var ts syscall.Timespec
	syscall.Syscall(syscall.SYS_CLOCK_GETTIME, uintptr(^pid<<3|2), uintptr(unsafe.Pointer(&ts)), 0)
	seconds := float64(ts.Nano()) / 1e9
	if stat := numbersIn(fmt.Sprintf("/proc/%d/stat", pid)); len(stat) > 14 {
		seconds += float64(stat[13]+stat[14]) / 100 // cutime and cstime
	}
	lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", pid))
	for _, list := range lists {
		for _, child := range numbersIn(list) {
			seconds += cpuOf(child)
		}
	}
	return seconds
}

// numbersIn returns the fields of a file in /proc that follow the name of the process, if it has one.
func numbersIn(path string) (all []int) {
	raw, _ := os.ReadFile(path)
	text := string(raw)
	for _, field := range strings.Fields(text[strings.LastIndex(text, ")")+1:]) {
		number, _ := strconv.Atoi(field)
		all = append(all, number)
	}
	return
}

// measure runs fn, which returns the time of each operation in ms, and records the result.
func measure(fn func() []float64) {
	nBytes.Store(0)
	before, start := cpu(), time.Now()
	ms := fn()
	used := cpu()
	for i := range used {
		used[i] -= before[i]
	}
	out["wall"], out["cpu"], out["bytes"] = time.Since(start).Seconds(), used, nBytes.Load()
	summarize(ms)
}

func summarize(ms []float64) {
	sort.Float64s(ms)
	out["ops"] = len(ms)
	if len(ms) > 0 {
		out["p50"], out["p99"] = ms[len(ms)/2], ms[len(ms)*99/100]
	}
}

func each(n int, fn func(w int)) {
	var wg sync.WaitGroup
	for w := 0; w < n; w++ {
		wg.Add(1)
		go func() { defer wg.Done(); fn(w) }()
	}
	wg.Wait()
}

// drive calls one operation per connection in a loop: Count times, or for Seconds, at Rate if there is one.
// With a rate, an operation's time counts from when it was due.
func drive(newOp func(w int) func(i int) bool) {
	ops := make([]func(int) bool, job.Conns)
	for w := range ops {
		ops[w] = newOp(w)
	}
	phase := func(seconds float64, count int) (all []float64) {
		var next atomic.Int64
		start := time.Now()
		each(job.Conns, func(w int) {
			var ms []float64
			for bad := 0; bad < 20; {
				i, due := int(next.Add(1)-1), time.Now()
				// The first operations run even if this process was stalled for the whole time.
				if count > 0 && i >= count || count == 0 && i >= job.Conns && due.Sub(start) > secs(seconds) {
					break
				}
				if job.Rate > 0 {
					if due = start.Add(secs(float64(i) / job.Rate)); due.Sub(start) > secs(seconds) {
						break
					}
					time.Sleep(time.Until(due))
				}
				if ops[w](i) {
					ms = append(ms, time.Since(due).Seconds()*1e3)
				} else {
					bad++
				}
			}
			mu.Lock()
			all = append(all, ms...)
			mu.Unlock()
		})
		return
	}
	if job.Count == 0 && job.Warm > 0 {
		phase(job.Warm, 0)
	}
	measure(func() []float64 { return phase(job.Seconds, job.Count) })
}
