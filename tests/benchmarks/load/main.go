// The load generator of the benchmark. It reads one Job as JSON on stdin, and prints one result as JSON.
// It reads the CPU clocks of the agents itself, at both ends of the measured time.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"
)

// Job is the input. Each mode reads only some of the fields.
type Job struct {
	Mode   string   // the function that runs: see main
	Addr   string   // host:port of the agent
	CA     string   // a file with the authority; set for HTTPS
	Dir    string   // a folder for certificates, or for the marks of script checks
	Pids   []int    // the processes whose CPU time counts
	Tokens []string // request r sends token r

	Conns   int     // connections
	Count   int     // operations; 0 = as many as fit into Seconds
	Seconds float64 // the measured time
	Warm    float64 // seconds of load before the measured time
	Rate    float64 // operations a second; 0 = no limit

	Method     string
	Path, Body string   // templates
	N          int      // the limit of r in templates; 0 = r counts like i
	List       []string // the entries for <<r|l>>; the sessions of mode lock
	Batch      int      // the body is a JSON list of this many filled templates
	NewConn    bool     // one connection for each request
	Same       bool     // no trace header
	NoGzip     bool

	Expect  string // a template of a text that each response must contain
	Times   int    // how often; 0 = at least once
	Size    int    // the least bytes of a response; in modes dns and churn, the instances of a service
	Collect string // a pattern; the result lists its first group for each response

	Qtype, Edns int // mode dns: the type of the question, and the size that EDNS announces

	Watchers, Services, Writers int // mode churn
	WriteAddr, WriteToken       string
	Global                      bool    // each watcher sees all services
	Drain                       float64 // seconds that watchers may need after the last write

	WritePath, Report string // the paths of writes (modes http, churn and follow), and of reports (mode follow)

	Intervals []float64 // mode target: the interval of each check, in seconds
}

var (
	job    Job
	out    = map[string]any{}
	mu     sync.Mutex
	nErr   int
	first  string
	unique atomic.Int64
	nBytes atomic.Int64
	tlsCfg *tls.Config
)

func fail(format string, a ...any) {
	mu.Lock()
	defer mu.Unlock()
	if nErr++; first == "" {
		first = fmt.Sprintf(format, a...)
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func secs(s float64) time.Duration { return time.Duration(s * 1e9) }
func head(b []byte) []byte         { return b[:min(len(b), 120)] }

func main() {
	debug.SetGCPercent(400)
	in := json.NewDecoder(os.Stdin)
	if err := in.Decode(&job); err != nil {
		panic(err)
	}
	unique.Store(time.Now().UnixMicro())
	if job.CA != "" {
		// X25519 for both servers: only the newer one would agree on the dearer post-quantum exchange.
		tlsCfg = &tls.Config{RootCAs: x509.NewCertPool(), ServerName: "localhost", CurvePreferences: []tls.CurveID{tls.X25519}}
		tlsCfg.RootCAs.AppendCertsFromPEM(must(os.ReadFile(job.CA)))
	}
	modes := map[string]func(){
		"http":   requests,
		"open":   open,
		"cas":    cas,
		"lock":   lock,
		"dns":    dns,
		"etcd":   etcd,
		"churn":  churn,
		"follow": follow,
		"certs":  certs,
		"target": func() { target(in) },
	}
	modes[job.Mode]()
	mu.Lock()
	out["errors"], out["error"] = nErr, first
	json.NewEncoder(os.Stdout).Encode(out)
	mu.Unlock()
	if job.Mode == "target" {
		io.Copy(io.Discard, os.Stdin) // stays healthy until the benchmark has looked at the checks
	}
}
