package main

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"crypto/tls"
	"fmt"
	"math/rand"
	"net"
	"net/http"
	"time"
)

// A client is one connection that sends what Go's HTTP client sends, and a trace header that never repeats.
type client struct {
	addr       string
	conn       net.Conn
	rd         *bufio.Reader
	req        []byte
	body, text bytes.Buffer
	zip        gzip.Reader
	zipped     bool
	index      string
	etag       string // of the last response, like index and release
	release    string
	digest     string
	known      string // sent as If-None-Match
	timeout    time.Duration
}

func newClient(addr string) *client {
	return &client{addr: addr, rd: bufio.NewReaderSize(nil, 16384), timeout: 30 * time.Second}
}

func (c *client) close() {
	if c.conn != nil {
		c.conn.Close()
		c.conn = nil
	}
}

func (c *client) do(method, path, token string, body []byte) (status int, err error) {
	if c.conn == nil {
		conn, err := net.DialTimeout("tcp", c.addr, 10*time.Second)
		if err != nil {
			return 0, err
		}
		if tlsCfg != nil {
			conn = tls.Client(conn, tlsCfg)
		}
		c.conn = conn
		c.rd.Reset(conn)
	}
	b := fmt.Appendf(c.req[:0], "%s %s HTTP/1.1\r\nHost: %s\r\nUser-Agent: Go-http-client/1.1\r\n", method, path, c.addr)
	if method != "GET" {
		b = fmt.Appendf(b, "Content-Length: %d\r\n", len(body))
	}
	if !job.Same {
		b = fmt.Appendf(b, "Traceparent: 00-%016x%016x-%016x-01\r\n", rand.Uint64(), rand.Uint64(), rand.Uint64())
	}
	if token != "" {
		b = fmt.Appendf(b, "X-Consul-Token: %s\r\n", token)
	}
	if c.known != "" {
		b = fmt.Appendf(b, "If-None-Match: %s\r\n", c.known)
	}
	if !job.NoGzip {
		b = append(b, "Accept-Encoding: gzip\r\n"...)
	}
	if job.NewConn {
		b = append(b, "Connection: close\r\n"...)
	}
	c.req = append(append(b, "\r\n"...), body...)
	c.conn.SetDeadline(time.Now().Add(c.timeout))
	var resp *http.Response
	if _, err = c.conn.Write(c.req); err == nil {
		if resp, err = http.ReadResponse(c.rd, nil); err == nil {
			c.body.Reset()
			_, err = c.body.ReadFrom(resp.Body)
		}
	}
	if err != nil || job.NewConn || resp.Close {
		c.close()
	}
	if err != nil {
		return 0, err
	}
	nBytes.Add(int64(c.body.Len()))
	c.zipped, c.index = resp.Header.Get("Content-Encoding") == "gzip", resp.Header.Get("X-Consul-Index")
	c.etag, c.release = resp.Header.Get("Etag"), resp.Header.Get("X-Registry-Release")
	c.digest = resp.Header.Get("X-Registry-Digest")
	return resp.StatusCode, nil
}

func (c *client) plain() []byte {
	if !c.zipped {
		return c.body.Bytes()
	}
	c.text.Reset()
	err := c.zip.Reset(bytes.NewReader(c.body.Bytes()))
	if err == nil {
		_, err = c.text.ReadFrom(&c.zip)
	}
	if err != nil {
		fail("gzip: %v", err)
	}
	return c.text.Bytes()
}

func (c *client) ok(method, path, token string, body []byte) bool {
	status, err := c.do(method, path, token, body)
	if err != nil {
		fail("%s %s: %v", method, path, err)
	} else if status != 200 {
		fail("%s %s: %d %q", method, path, status, head(c.plain()))
	}
	return err == nil && status == 200
}

func token(n int) string {
	if len(job.Tokens) == 0 {
		return ""
	}
	return job.Tokens[n%len(job.Tokens)]
}
